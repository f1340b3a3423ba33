// Package trex uses a TRex cluster through the agent on this machine, or through listeners: keys,
// locks, elections, registration and routing.
//
// Every call ends when its context is done. Until then, a read is repeated until a listener
// responds. The error then wraps the context's error and the last failure, so test it with
// [errors.Is]. Options may be nil, and a zero field means the default.
package trex

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"time"
	"unicode/utf8"
)

// Error is a failure that a program can match by its Code, with [errors.Is] or [errors.AsType].
// An error from a listener has the response's "error" field as its Code.
type Error struct {
	Code    string `json:"error"`
	Message string `json:"message"`
}

func (e *Error) Error() string { return e.Message }

// Is reports whether target is an *Error with the same Code.
func (e *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && other.Code == e.Code
}

// The errors that a program is most likely to handle.
var (
	ErrInvalid            = &Error{"invalid", "an argument is invalid"}
	ErrLost               = &Error{"lost", "the lock may belong to another client now"}
	ErrNotFound           = &Error{"not_found", "it does not exist"}
	ErrOutcomeUnknown     = &Error{"outcome_unknown", "the write may have been applied"}
	ErrPreconditionFailed = &Error{"precondition_failed", "the key is not as IfSlot requires"}
	ErrTimeout            = &Error{"timeout", "the lock was not acquired in time"}
	ErrUnavailable        = &Error{"unavailable", "the write was not applied"}
)

// because returns an error with the same Code and another message.
func (e *Error) because(format string, values ...any) *Error {
	return &Error{e.Code, fmt.Sprintf(format, values...)}
}

// Entry is the value of a key, which may be binary, and the slot in which it was written.
type Entry struct {
	Value string
	Slot  int64
}

// UnmarshalJSON reads an entry as the HTTP API sends it.
func (e *Entry) UnmarshalJSON(data []byte) error {
	var sent struct {
		Value  string
		Binary []byte `json:"value_base64"`
		Slot   int64
	}
	err := json.Unmarshal(data, &sent)
	*e = Entry{cmp.Or(sent.Value, string(sent.Binary)), sent.Slot}
	return err
}

// GetOptions are the options of [Client.Get].
type GetOptions struct {
	// Stale also accepts an answer from a listener that started during an outage of the voters.
	Stale bool
}

// Get reads a key from the listener's memory. It returns nil if the key does not exist.
//
// Without Stale, it reflects this client's writes, and all writes that preceded this client's locks.
// In an outage of the voters, it waits if no reachable listener has those writes.
func (c *Client) Get(ctx context.Context, key string, options *GetOptions) (*Entry, error) {
	var entry *Entry
	var err error
	if path := "/v1/config/" + url.PathEscape(key); orZero(options).Stale {
		err = c.read(ctx, path, url.Values{}, true, &entry)
	} else {
		err = c.readOwn(ctx, path).decode(&entry)
	}
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	}
	return entry, err
}

// WriteOptions are the options of [Client.Put] and [Client.Delete].
type WriteOptions struct {
	// IfSlot fails the write with [ErrPreconditionFailed] unless the key was last written in this
	// slot. With 0, the key must not exist.
	IfSlot *int64
	// IfHeld fails the write with [ErrLost] if this lock's lease has ended when the write is applied, or
	// the lock is known to be lost. That comes before IfSlot. To write a last checkpoint after the work's
	// context is done, pass another context, such as from [context.WithoutCancel].
	IfHeld *Held
	// Ephemeral has the key deleted when the lock in IfHeld ends. It is only for Put.
	Ephemeral bool
}

// Put stores value as it is, and returns its slot. It fails as a write with [Client.Do] does.
func (c *Client) Put(ctx context.Context, key, value string, options *WriteOptions) (int64, error) {
	o, put := orZero(options), object{"key": key, "value_base64": []byte(value)}
	if o.Ephemeral && o.IfHeld == nil {
		return 0, ErrInvalid.because("Ephemeral needs IfHeld, the lock with which the key ends")
	} else if o.Ephemeral {
		put["lease"] = o.IfHeld.Lease
	}
	return c.change(ctx, key, object{"put": put}, o)
}

// Delete removes a key, and returns false if there was none. It fails as a write with [Client.Do]
// does.
func (c *Client) Delete(ctx context.Context, key string, options *WriteOptions) (bool, error) {
	if orZero(options).Ephemeral {
		return false, ErrInvalid.because("Ephemeral is only for Put")
	}
	_, err := c.change(ctx, key, object{"delete": object{"key": key}}, orZero(options))
	if errors.Is(err, ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// change sends a transaction, which is a POST, because proxies repeat a PUT or DELETE.
func (c *Client) change(ctx context.Context, key string, operation object, o WriteOptions) (int64, error) {
	if err := checkText("key", key); err != nil {
		return 0, err
	}
	txn, compare := object{"then": []object{operation}}, []object{}
	if o.IfSlot != nil {
		if *o.IfSlot < 0 {
			return 0, ErrInvalid.because("IfSlot must be at least 0, not %d", *o.IfSlot)
		}
		compare = append(compare, object{"config": key, "slot": *o.IfSlot})
	}
	lost := ErrLost.because("the lock is no longer held, so %s was not changed", key)
	if o.IfHeld != nil {
		if !o.IfHeld.Valid() {
			return 0, lost
		}
		lease := object{"lease": o.IfHeld.Lease}
		compare = append(compare, lease)
		txn["else"] = []object{{"lease_info": lease}} // shows which condition has failed
	}
	txn["compare"] = compare
	var rows [2]struct { // the comparison, and the operation that followed it
		Result any
		Slot   int64
	}
	switch err := c.Do(ctx, "POST", "/v1/txn", txn, &rows); {
	case err != nil:
		return 0, err
	case rows[0].Result == true:
		return rows[0].Slot, nil
	case o.IfHeld != nil && rows[1].Result == nil:
		o.IfHeld.extend(grant{}) // which stops the work
		return 0, lost
	case orZero(o.IfSlot) == 0:
		return 0, ErrPreconditionFailed.because("%s exists. Nothing was changed", key)
	}
	return 0, ErrPreconditionFailed.because("%s is missing, or was not last written in slot %d. Nothing was changed", key, *o.IfSlot)
}

// Leader is the value and the fencing token of an election's leader.
type Leader struct {
	Value string
	Token int64
}

// Leader returns the leader of an election, or nil if there is none.
func (c *Client) Leader(ctx context.Context, name string) (*Leader, error) {
	var answer struct{ Holders [1]*Leader }
	err := c.read(ctx, "/v1/elections/"+url.PathEscape(name), url.Values{}, false, &answer)
	return answer.Holders[0], err
}

// Picked is the member to send a request to.
type Picked struct {
	ID, Address, Zone string
	// SurelyServes is false if the member is down, and was picked because most of its ring is too.
	SurelyServes bool `json:"surely_serves"`
	// StandsIn is true if the key's first owner was skipped.
	StandsIn bool `json:"stands_in"`
}

// PickOptions are the options of [Client.Pick].
type PickOptions struct {
	// Ring is the name of the ring. Default: "default".
	Ring string
	// Stale is as in [GetOptions].
	Stale bool
}

// Pick returns the member to send a request for key to, or nil if no member serves. Each call is a
// request, so a router should use [Client.Follow].
func (c *Client) Pick(ctx context.Context, key string, options *PickOptions) (*Picked, error) {
	o := orZero(options)
	var answer struct{ Picks [1]*Picked }
	err := c.read(ctx, "/v1/ring/pick", url.Values{"key": {key}, "ring": {cmp.Or(o.Ring, "default")}}, o.Stale, &answer)
	return answer.Picks[0], err
}

// Do sends any request with body as JSON, and decodes the response into result. Both may be nil.
//
// Anything but a GET is a write, which is tried for 50 s and applied at most once. It fails with
// [ErrUnavailable] if it could not be applied, and with [ErrOutcomeUnknown] if it may have been.
// A proxy may itself repeat a PUT or DELETE, unless you turn that off.
func (c *Client) Do(ctx context.Context, method, path string, body, result any) error {
	send := c.write
	if method == "GET" {
		send = c.repeat
	}
	// A request waits for 30 s by default.
	return send(ctx, request{method: method, path: path, body: body, silence: time.Minute}).decode(result)
}

func (c *Client) read(ctx context.Context, path string, query url.Values, stale bool, result any) error {
	return c.repeat(ctx, reading(path, query, stale)).decode(result)
}

// readOwn returns a reply that has this client's writes, and all that preceded its locks.
func (c *Client) readOwn(ctx context.Context, path string) reply {
	known := c.known.Load()
	isBehind := func(r reply) bool { return r.status < 500 && r.slot() > 0 && r.slot() < orZero(known) }
	return c.persist(ctx, 0, func(l *listener) reply {
		local := c.attempt(ctx, l, reading(path, url.Values{}, false), readJSON)
		if !isBehind(local) {
			return local
		}
		// at_least would wait indefinitely if the cluster has been replaced, and its slots are lower.
		fresh := c.attempt(ctx, l, reading(path, url.Values{"read": {"linearizable"}}, false), readJSON)
		if isBehind(fresh) {
			// A write that has returned meanwhile may be newer than this reply, so it must not be forgotten.
			c.known.CompareAndSwap(known, new(fresh.slot()))
		}
		return fresh
	})
}

func reading(path string, query url.Values, stale bool) request {
	query.Set("wait", "2s")
	return request{method: "GET", path: withQuery(path, query, stale), silence: 3 * time.Second}
}

func withQuery(path string, query url.Values, stale bool) string {
	if stale {
		query.Set("read", "stale")
	}
	return path + "?" + query.Encode()
}

// checkText rejects a string that JSON would silently change.
func checkText(what string, texts ...string) error {
	for _, text := range texts {
		if !utf8.ValidString(text) {
			return ErrInvalid.because("the %s %q is not UTF-8", what, text)
		}
	}
	return nil
}

type object = map[string]any

func orZero[T any](pointer *T) T { return *cmp.Or(pointer, new(T)) }
