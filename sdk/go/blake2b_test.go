package trex

import (
	"encoding/binary"
	"encoding/hex"
	"testing"
)

func digestOf(data []byte) (digest []byte) {
	for _, token := range tokensOf(string(data)) {
		digest = binary.BigEndian.AppendUint64(digest, token)
	}
	return digest
}

func TestTheHashOfTheRFC(t *testing.T) {
	// RFC 7693, appendix A
	const want = "ba80a53f981c4d0d6a2797b69f12f6e94c212f14685ac4b74b12bb6fdbffa2d1" +
		"7d87c5392aab792dc252d5de4533cc9518d38aa8dbf1925ab92386edd4009923"
	if got := hex.EncodeToString(digestOf([]byte("abc"))); got != want {
		t.Error(got)
	}
}

func TestTheHashesOfPythonAtEveryLength(t *testing.T) {
	// blake2b(b"".join(blake2b(bytes(i % 251 for i in range(n))).digest() for n in range(400)))
	const want = "37f881ce9f54f898279c629af7ff9198c1eb44d206496fd22bd6c6c5fa63129e" +
		"af6ae56cc1f5ab2d3d3ed84be0ef2546974f71327470ff4accd8568f163d438e"
	var data, digests []byte
	for n := range 400 {
		digests = append(digests, digestOf(data)...)
		data = append(data, byte(n%251))
	}
	if got := hex.EncodeToString(digestOf(digests)); got != want {
		t.Error(got)
	}
}
