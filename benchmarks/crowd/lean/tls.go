// TLS 1.3 (RFC 8446) at the least cost to this side, which shares its cores with the voters.
//
// It keeps nothing secret and checks nothing, so it is fit only for a benchmark's own voters. The
// key share is the curve's base point, which makes the voter's share the shared secret. That leaves
// one operation on a curve where crypto/tls has four. The voter does all its usual work.

package main

import (
	"bufio"
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"io"
)

const (
	alertRecord     = 21
	handshakeRecord = 22
	dataRecord      = 23

	helloMessage       = 1
	certificateMessage = 11
	verifyMessage      = 15
	finishedMessage    = 20

	signsEd25519 = "\x08\x07"
	onlyAES128   = "\x00\x02\x13\x01"
	offers       = "\x00\x2b\x00\x03\x02\x03\x04" + // version 1.3
		"\x00\x0a\x00\x04\x00\x02\x00\x1d" + // the group X25519
		"\x00\x0d\x00\x06\x00\x04\x08\x07\x04\x03" + // signatures by Ed25519 or P-256
		"\x00\x33\x00\x26\x00\x24\x00\x1d\x00\x20" // a key share, whose 32 bytes follow
	votersShare = "\x00\x33\x00\x24\x00\x1d\x00\x20"
)

var (
	zeros     = make([]byte, 32)
	basePoint = join([]byte{9}, zeros[1:])
)

func join(parts ...[]byte) []byte { return bytes.Join(parts, nil) }

// sized puts the length of the parts before them, in so many bytes.
func sized(width int, parts ...[]byte) []byte {
	body := join(parts...)
	return join(binary.BigEndian.AppendUint32(nil, uint32(len(body)))[4-width:], body)
}

func handshakeMessage(kind byte, parts ...[]byte) []byte {
	return join([]byte{kind}, sized(3, parts...))
}

func digest(text []byte) []byte {
	sum := sha256.Sum256(text)
	return sum[:]
}

func mac(key, text []byte) []byte {
	hash := hmac.New(sha256.New, key)
	hash.Write(text)
	return hash.Sum(nil)
}

// expand is HKDF-Expand-Label, for at most 32 bytes.
func expand(secret []byte, label string, context []byte, size byte) []byte {
	info := join([]byte{0, size}, sized(1, []byte("tls13 "+label)), sized(1, context))
	return mac(secret, append(info, 1))[:size]
}

func derive(secret []byte, label string, transcript []byte) []byte {
	return expand(secret, label, digest(transcript), 32)
}

type direction struct {
	cipher.AEAD
	iv      []byte
	records uint64
}

func keyed(secret []byte) direction {
	block := must(aes.NewCipher(expand(secret, "key", nil, 16)))
	return direction{AEAD: must(cipher.NewGCM(block)), iv: expand(secret, "iv", nil, 12)}
}

func (d *direction) nextNonce() []byte {
	nonce := binary.BigEndian.AppendUint64(d.iv[:4:4], binary.BigEndian.Uint64(d.iv[4:])^d.records)
	d.records++
	return nonce
}

type session struct {
	in            io.Reader
	out           io.Writer
	reads, writes direction
	unread        []byte
}

// receive returns the next record of this kind, or nil at the end of the session.
func (s *session) receive(kind byte) []byte {
	header := make([]byte, 5)
	for {
		if _, err := io.ReadFull(s.in, header); err != nil {
			return nil
		}
		found, body := header[0], make([]byte, binary.BigEndian.Uint16(header[3:]))
		if _, err := io.ReadFull(s.in, body); err != nil {
			return nil
		}
		if found == dataRecord {
			body = must(s.reads.Open(body[:0], s.reads.nextNonce(), body, header))
			found, body = body[len(body)-1], body[:len(body)-1]
		}
		switch found {
		case kind:
			return body
		case alertRecord:
			return nil
		}
	}
}

// send ignores errors, because the reader notices the end of the connection.
func (s *session) send(kind byte, body []byte) {
	size := len(body) + 1 + s.writes.Overhead()
	header := binary.BigEndian.AppendUint16([]byte{dataRecord, 3, 3}, uint16(size))
	s.out.Write(s.writes.Seal(header[:5:5], s.writes.nextNonce(), append(body, kind), header))
}

func (s *session) Write(data []byte) (int, error) {
	s.send(dataRecord, data)
	return len(data), nil
}

func (s *session) Read(into []byte) (int, error) {
	if len(s.unread) == 0 {
		if s.unread = s.receive(dataRecord); s.unread == nil {
			return 0, io.EOF
		}
	}
	size := copy(into, s.unread)
	s.unread = s.unread[size:]
	return size, nil
}

// handshake returns nil if the connection ends first.
func handshake(under io.ReadWriter, certificate []byte, key ed25519.PrivateKey) *session {
	s := &session{in: bufio.NewReaderSize(under, 2048), out: under}
	version, noSession, noCompression := []byte{3, 3}, sized(1), sized(1, []byte{0})
	transcript := handshakeMessage(helloMessage, version, zeros, noSession,
		[]byte(onlyAES128), noCompression, sized(2, []byte(offers), basePoint))
	under.Write(join([]byte{handshakeRecord, 3, 1}, sized(2, transcript)))

	hello := s.receive(handshakeRecord)
	_, share, hasShare := bytes.Cut(hello, []byte(votersShare))
	if !hasShare {
		return nil
	}
	transcript = append(transcript, hello...)
	secret := mac(derive(mac(zeros, zeros), "derived", nil), share[:32])
	own := derive(secret, "c hs traffic", transcript)
	s.reads, s.writes = keyed(derive(secret, "s hs traffic", transcript)), keyed(own)
	for !bytes.HasPrefix(transcript[len(transcript)-36:], []byte{finishedMessage, 0, 0, 32}) {
		more := s.receive(handshakeRecord)
		if more == nil {
			return nil
		}
		transcript = append(transcript, more...)
	}

	answer := handshakeMessage(certificateMessage, sized(1), sized(3, sized(3, certificate), sized(2)))
	signature := ed25519.Sign(key, join(bytes.Repeat([]byte(" "), 64),
		[]byte("TLS 1.3, client CertificateVerify\x00"), digest(join(transcript, answer))))
	answer = join(answer, handshakeMessage(verifyMessage, []byte(signsEd25519), sized(2, signature)))
	proof := mac(expand(own, "finished", nil, 32), digest(join(transcript, answer)))
	s.send(handshakeRecord, join(answer, handshakeMessage(finishedMessage, proof)))

	secret = mac(derive(secret, "derived", nil), zeros)
	s.reads = keyed(derive(secret, "s ap traffic", transcript))
	s.writes = keyed(derive(secret, "c ap traffic", transcript))
	return s
}
