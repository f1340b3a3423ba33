package trex

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// Event has the changes of one slot.
type Event struct {
	// Reset is true if Changes has all keys, so discard your copy. That can happen at any time.
	Reset   bool
	Slot    int64
	Changes []Change
}

// Change is a change of one key. Old is nil if the key is new, and New is nil if it was deleted.
type Change struct {
	Key      string
	Old, New *Entry
}

// WatchOptions are the options of [Client.Watch].
type WatchOptions struct {
	// Since begins with the changes after this slot, instead of all keys.
	Since int64
	// Stale is as in [GetOptions].
	Stale bool
}

// Watch yields the keys with prefix, and then each change without a gap, also from one listener to
// the next. It ends without an error when ctx is done, and with one if it is rejected permanently.
func (c *Client) Watch(ctx context.Context, prefix string, options *WatchOptions) iter.Seq2[Event, error] {
	o := orZero(options)
	path := withQuery("/v1/changes", url.Values{"kind": {"config"}, "prefix": {prefix}}, o.Stale)
	return func(yield func(Event, error) bool) {
		if o.Since < 0 {
			yield(Event{}, ErrInvalid.because("Since must be at least 0, not %d", o.Since))
			return
		}
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		last := strconv.FormatInt(o.Since, 10)
		follow := func(stream io.Reader) ([]byte, error) {
			for lines := bufio.NewReader(stream); ctx.Err() == nil; {
				fields, err := readFields(lines)
				if err != nil {
					return nil, err
				}
				if data, ok := fields["data"]; ok {
					event := Event{Reset: fields["event"] == "reset"}
					if err := json.Unmarshal([]byte(data), &event); err != nil {
						return nil, err
					}
					if !yield(event, nil) {
						stop()
					}
				}
				if id, ok := fields["id"]; ok {
					last = id
				}
				// Moving on is safe in any outage, because a listener that is behind waits for the voters.
				if isCutOff(fields) && len(c.listeners) > 1 {
					break
				}
			}
			return nil, nil
		}
		for tries := 1; ctx.Err() == nil; tries++ {
			l := c.current.Load()
			// A stream has a comment every 15 s.
			q := request{method: "GET", path: path, header: http.Header{"Last-Event-Id": {last}}, silence: 20 * time.Second}
			r := c.attempt(ctx, l, q, func(stream io.Reader) ([]byte, error) {
				c.note(l, reply{status: 200}) // a stream usually ends only with its next failure
				return follow(stream)
			})
			switch {
			case ctx.Err() != nil:
				return
			case r.err != nil && !r.isTemporary():
				yield(Event{}, r.err)
				return
			}
			c.leave(l)
			c.backOff(ctx, tries, r, 0)
		}
	}
}

// readFields returns the fields of the next event, once all of it has arrived.
func readFields(lines *bufio.Reader) (map[string]string, error) {
	fields := map[string]string{}
	for {
		line, err := lines.ReadString('\n')
		if err != nil || line == "\n" {
			return fields, err
		}
		name, value, _ := strings.Cut(line[:len(line)-1], ": ")
		fields[name] = value
	}
}

// isCutOff is true for a comment, whose field name is empty, unless its age shows that the listener
// is in touch with the voters.
func isCutOff(fields map[string]string) bool {
	_, isComment := fields[""]
	age, err := strconv.ParseFloat(fields["age"], 64)
	return isComment && (err != nil || age > maxAge)
}
