package trex

// These tests cover what only Go has. The scenes in tests/sdk run against both packages.

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// unserved returns a client whose agent is away, and its log.
func unserved(t *testing.T) (*Client, *strings.Builder) {
	client, err := New("unix:/nonexistent/http.sock")
	if err != nil {
		t.Fatal(err)
	}
	log := new(strings.Builder)
	client.Logger = slog.New(slog.NewTextHandler(log, nil))
	return client, log
}

func TestTextThatJSONWouldChangeIsRejected(t *testing.T) {
	client, _ := unserved(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, put := client.Put(ctx, "\xff", "", nil)
	errs := []error{put, client.Elect(ctx, "job", "\xff", nil, nil)}
	for _, fields := range []Fields{
		{Address: "\xff"}, {Ring: "\xff"}, {Zone: "\xff"},
		{Attributes: map[string]string{"\xff": ""}}, {Attributes: map[string]string{"a": "\xff"}},
	} {
		errs = append(errs, client.Register(ctx, "web", fields, nil, nil))
	}
	for at, err := range errs {
		if !errors.Is(err, ErrInvalid) {
			t.Errorf("call %d returned %v", at, err)
		}
	}
}

func TestAnErrorWrapsTheLastFailure(t *testing.T) {
	client, _ := unserved(t)
	for _, method := range []string{"GET", "POST"} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := client.Do(ctx, method, "/v1/config/key", nil, nil)
			if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s returned %v", method, err)
			}
		})
	}
}

func TestAFakeLockIsValidUntilItIsLost(t *testing.T) {
	lock, lose := FakeHeld(7)
	if lock.Token != 7 || !lock.Valid() {
		t.Error("it is not held")
	}
	if lose(); lock.Valid() {
		t.Error("it is still held")
	}
}

func TestEachOutageIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, log := unserved(t)
		good, bad := reply{status: 200}, reply{status: 503, err: ErrUnavailable}
		for at, step := range []struct {
			pause time.Duration
			reply reply
			lines int
		}{{0, bad, 1}, {time.Hour, bad, 1}, {0, good, 1}, {time.Second, bad, 1}, {0, good, 1}, {time.Minute, bad, 2}} {
			time.Sleep(step.pause)
			if client.note(client.listeners[0], step.reply); strings.Count(log.String(), "\n") != step.lines {
				t.Fatalf("after step %d, the log is:\n%s", at, log)
			}
		}
	})
}
