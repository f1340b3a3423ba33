// The frames and messages of trex_core/wire, and as much of MessagePack as they need.

package main

import (
	"encoding/binary"
	"hash/crc32"
	"io"
)

const (
	submitTag        = 80
	queryTag         = 81
	renewTag         = 83
	statusRequestTag = 84
	awaitTag         = 90
	awaitEndTag      = 91
	relayTag         = 97
	refusalTag       = 102
	statusTag        = 103

	notLeader      = 1
	busy           = 2
	noQuorum       = 3
	leadershipLost = 5

	headerBytes = 80
	lengthAt    = 56
	checksumAt  = 60
)

// A message is its tag, its id, and its other fields.
type message []any

func statusRequest(id int, isFirst bool) message {
	const certificateUntil = 4_000_000_000
	return message{statusRequestTag, id, isFirst, certificateUntil, false}
}

func frame(m message) []byte {
	header, body := make([]byte, headerBytes), pack(m)
	copy(header, "Tx\x01\x03") // version 1, from a client
	copy(header[4:], plan.Cluster)
	header[53] = 1 // the message has one part
	binary.BigEndian.PutUint32(header[lengthAt:], uint32(len(body)))
	whole := append(header, body...)
	binary.BigEndian.PutUint32(whole[checksumAt:], crc32.ChecksumIEEE(whole))
	return whole
}

// readReply returns nil at the end of the connection.
func readReply(in io.Reader) reply {
	header := make([]byte, headerBytes)
	if _, err := io.ReadFull(in, header); err != nil {
		return nil
	}
	body := make([]byte, binary.BigEndian.Uint32(header[lengthAt:]))
	if _, err := io.ReadFull(in, body); err != nil {
		return nil
	}
	return unpack(body)
}

type reply []field

func (r reply) id() int         { return r[1].number }
func (r reply) isStatus() bool  { return r != nil && r[0].number == statusTag }
func (r reply) isRefusal() bool { return r[0].number == refusalTag }

// Of an Answer or an Outcome.
func (r reply) slot() int     { return r[2].number }
func (r reply) body() []field { return unpack(r[len(r)-1].text) }

// Of a Refusal.
func (r reply) reason() int    { return r[2].number }
func (r reply) hint() int      { return r[3].number }
func (r reply) detail() string { return string(r[4].text) }

// Of a Status.
func (r reply) leads() bool { return string(r[3].text) == "leader" }
func (r reply) leader() int { return r[4].number }

// told returns a field of a Status, or 0 if the voter's or the client's release lacks it.
func (r reply) told(name string) int {
	if at, isKnown := plan.StatusFields[name]; isKnown && at < len(r) {
		return r[at].number
	}
	return 0
}

// pack encodes short strings and lists only. Numbers get their shortest form, as commands require.
func pack(item any) []byte {
	switch it := item.(type) {
	case bool:
		if it {
			return []byte{0xc3}
		}
		return []byte{0xc2}
	case int:
		switch {
		case it < 1<<7:
			return []byte{byte(it)}
		case it < 1<<8:
			return []byte{0xcc, byte(it)}
		case it < 1<<16:
			return binary.BigEndian.AppendUint16([]byte{0xcd}, uint16(it))
		}
		return binary.BigEndian.AppendUint32([]byte{0xce}, uint32(it))
	case string:
		return append([]byte{0xa0 | byte(len(it))}, it...)
	case []byte:
		return join([]byte{0xc5}, sized(2, it))
	}
	list := item.(message)
	packed := []byte{0x90 | byte(len(list))}
	for _, each := range list {
		packed = append(packed, pack(each)...)
	}
	return packed
}

type field struct {
	number int    // also a truth value
	text   []byte // of a list or a map: its encoding
}

// unpack decodes the top level of a list, or a map's keys and values in turns. Nil has no fields.
func unpack(data []byte) []field {
	_, length, data := head(data)
	fields := make([]field, length)
	for at := range fields {
		found, open, rest := head(data)
		for ; open > 0; open-- {
			var more int
			_, more, rest = head(rest)
			open += more
			found.text = data[:len(data)-len(rest)]
		}
		fields[at], data = found, rest
	}
	return fields
}

// head decodes the start of one item, and says how many further items belong to it.
func head(data []byte) (found field, inner int, rest []byte) {
	first, rest := int(data[0]), data[1:]
	take := func(width int) (number int) {
		for _, each := range rest[:width] {
			number = number<<8 | int(each)
		}
		rest = rest[width:]
		return number
	}
	size := 0
	switch {
	case first < 0x80 || first >= 0xe0:
		found.number = int(int8(first))
	case first < 0x90: // a short map
		inner = 2 * (first & 15)
	case first < 0xa0: // a short list
		inner = first & 15
	case first < 0xc0: // a short string
		size = first & 31
	case first == 0xc3: // true
		found.number = 1
	case first >= 0xc4 && first <= 0xc6: // bytes
		size = take(1 << (first - 0xc4))
	case first >= 0xca && first <= 0xd3: // a number. Floats and negative ones are only skipped
		found.number = take(1 << (first & 3))
	case first >= 0xd9 && first <= 0xdb: // a string
		size = take(1 << (first - 0xd9))
	case first == 0xdc: // a list
		inner = take(2)
	case first == 0xde: // a map
		inner = 2 * take(2)
	}
	found.text = rest[:size]
	return found, inner, rest[size:]
}
