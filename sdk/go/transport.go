package trex

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	shortPause = 250 * time.Millisecond // before a request is repeated, unless Retry-After asks for more
	longPause  = 30 * time.Second
	maxAge     = 10               // seconds. A listener whose state is older is cut off from the voters
	calmTime   = 10 * time.Second // in an outage, some requests can succeed between those that fail
)

var (
	nameInPath = regexp.MustCompile(`^/v1/(?:config|members|locks|elections|registrations|health)/([^?]+)`)
	expired    = regexp.MustCompile(`certificate.* has expired`)
	sameKey    = regexp.MustCompile(`Idempotency-Key`)
)

// Client sends requests to one of its addresses, and moves on to the next when that one fails. It
// is safe for concurrent use.
type Client struct {
	// Logger gets one warning for each outage of an address, and for each wait for an id. Set it before
	// the first call. Default: [slog.Default].
	Logger *slog.Logger

	listeners []*listener
	lines     lines
	current   atomic.Pointer[listener]
	known     atomic.Pointer[int64] // the highest slot of its writes and locks. Each replaces the pointer
}

// remember has each later Get include slot.
func (c *Client) remember(slot int64) {
	for slot > 0 {
		if old := c.known.Load(); c.known.CompareAndSwap(old, new(max(slot, orZero(old)))) {
			return
		}
	}
}

// listener is a listener's address, or an agent's socket.
type listener struct {
	url    string
	name   string // for the log, so without a password
	isUnix bool
	client *http.Client
	next   *listener

	mutex     sync.Mutex
	isFailing bool // the last request has failed
	failedAt  time.Time
}

// New returns a client. Each address is unix:PATH, such as the agent's socket, or a listener's URL.
func New(addresses ...string) (*Client, error) { return NewTLS("", addresses...) }

// NewTLS is like [New]. For https, credentials is a directory from `trex cert issue`.
func NewTLS(credentials string, addresses ...string) (*Client, error) {
	if len(addresses) == 0 {
		return nil, ErrInvalid.because("pass at least one address")
	}
	if _, err := tlsConfig(credentials); err != nil { // a wrong directory fails now
		return nil, err
	}
	c := &Client{lines: lines{of: map[string][]chan struct{}{}}}
	for _, address := range addresses {
		l, err := listenerAt(address, credentials)
		if err != nil {
			return nil, err
		}
		c.listeners = append(c.listeners, l)
	}
	for at, l := range c.listeners {
		l.next = c.listeners[(at+1)%len(c.listeners)]
	}
	c.current.Store(c.listeners[0])
	return c, nil
}

func listenerAt(address, credentials string) (*listener, error) {
	// An idle connection must be closed by us, or a write could meet the listener's closing of it.
	transport := &http.Transport{IdleConnTimeout: 5 * time.Second, MaxIdleConnsPerHost: 64}
	noRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	l := &listener{url: strings.TrimSuffix(address, "/"), client: &http.Client{Transport: transport, CheckRedirect: noRedirect}}
	if socket, ok := strings.CutPrefix(address, "unix:"); ok && socket != "" {
		l.url, l.name, l.isUnix = "http://localhost", socket, true
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}
		return l, nil
	}
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, ErrInvalid.because("an address must be unix:PATH, http://HOST:PORT or https://HOST:PORT, not %q", address)
	}
	l.name = u.Host
	transport.DialTLSContext = func(ctx context.Context, network, host string) (net.Conn, error) {
		config, err := tlsConfig(credentials) // for each connection, because the files get renewed
		if err != nil {
			return nil, err
		}
		// A dial outlives its request, so a listener that hangs would otherwise collect connections.
		dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: 30 * time.Second}, Config: config}
		return dialer.DialContext(ctx, network, host)
	}
	return l, nil
}

func tlsConfig(credentials string) (*tls.Config, error) {
	if credentials == "" {
		return nil, nil
	}
	ca, caErr := os.ReadFile(credentials + "/ca.pem")
	pair, pairErr := tls.LoadX509KeyPair(credentials+"/node.pem", credentials+"/node.key")
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{pair}}
	config.RootCAs.AppendCertsFromPEM(ca)
	return config, cmp.Or(caErr, pairErr)
}

// leave stops using l, unless another request has already done that.
func (c *Client) leave(l *listener) { c.current.CompareAndSwap(l, l.next) }

func (c *Client) warn(message string, fields ...any) {
	cmp.Or(c.Logger, slog.Default()).Warn("trex: "+message, fields...)
}

// note logs r if it is the first failure of an outage. An outage is over when the listener has
// responded again, and has not failed for a while.
func (c *Client) note(l *listener, r reply) {
	l.mutex.Lock()
	isFirst := r.isTemporary() && !l.isFailing && time.Since(l.failedAt) > calmTime
	if l.isFailing = r.isTemporary(); l.isFailing {
		l.failedAt = time.Now()
	}
	l.mutex.Unlock()
	if isFirst {
		c.warn("requests are failing", "address", l.name, "why", r.err)
	}
}

type request struct {
	method, path string
	header       http.Header
	body         any
	silence      time.Duration // a listener that is silent for this long has failed
	maxPause     time.Duration // the longest pause before a repetition. Default: longPause
}

// reply is the outcome of an attempt. A network error has status 503 if nothing was sent, and
// otherwise 500. An error that no repetition can cure has status 0.
type reply struct {
	status    int
	header    http.Header
	body      []byte
	err       error // nil only for status 200
	isForeign bool  // the error was not written by TRex
	sent      time.Time
	received  time.Time // when the head of the response came
}

func (r reply) decode(result any) error {
	if r.err != nil || result == nil {
		return r.err
	}
	return json.Unmarshal(r.body, result)
}

// slot is the slot that the reply reflects, or 0.
func (r reply) slot() int64 {
	slot, _ := strconv.ParseInt(r.header.Get("X-TRex-Slot"), 10, 64)
	return slot
}

func (r reply) has(code string) bool { return errors.Is(r.err, &Error{Code: code}) }

// isTemporary reports whether the same request may succeed later. An expired certificate may soon
// be renewed.
func (r reply) isTemporary() bool {
	return r.status >= 500 || r.status == 408 || r.status == 429 || r.status == 403 && r.saysRetry(expired)
}

// saysRetry returns the error's field "retry". Without that field, as from 0.15.0, it looks for words.
func (r reply) saysRetry(words *regexp.Regexp) bool {
	var body struct{ Retry *bool }
	if json.Unmarshal(r.body, &body) == nil && body.Retry != nil {
		return *body.Retry
	}
	return words.MatchString(r.err.Error())
}

// attempt sends q once. With status 200 it passes the body to consume, whose error fails the attempt.
func (c *Client) attempt(ctx context.Context, l *listener, q request, consume func(io.Reader) ([]byte, error)) reply {
	r := c.exchange(ctx, l, q, consume)
	if ctx.Err() == nil && r.status != 0 {
		c.note(l, r)
	}
	return r
}

func (c *Client) exchange(ctx context.Context, l *listener, q request, consume func(io.Reader) ([]byte, error)) reply {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(q.silence, func() { cancel(fmt.Errorf("no response for %v", q.silence)) })
	defer watchdog.Stop()
	var isConnected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { isConnected.Store(true) }}
	built, err := q.build(httptrace.WithClientTrace(ctx, trace), l)
	if err != nil {
		return reply{err: ErrInvalid.because("%v", err)}
	}
	r := reply{sent: time.Now()}
	response, err := l.client.Do(built)
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		err = withURL.Err // the URL has the key, which must stay out of logs
	}
	if err != nil && !isConnected.Load() {
		return reply{status: 503, err: err}
	} else if err != nil {
		return reply{status: 500, err: err}
	}
	defer response.Body.Close()
	r.status, r.header, r.received = response.StatusCode, response.Header, time.Now()
	if r.status != 200 {
		consume = io.ReadAll
	}
	if r.body, err = consume(watched{response.Body, watchdog, q.silence}); err != nil {
		return reply{status: 500, err: err}
	}
	if age, _ := strconv.ParseFloat(r.header.Get("X-TRex-Age"), 64); age > maxAge {
		c.leave(l)
	}
	if r.status != 200 {
		r.isForeign, r.err = errorOf(r)
	}
	if r.status == 403 { // a new connection takes up a renewed certificate
		l.client.CloseIdleConnections()
	}
	return r
}

func (q request) build(ctx context.Context, l *listener) (*http.Request, error) {
	if !strings.HasPrefix(q.path, "/") { // it would become a part of the host's name
		return nil, fmt.Errorf("the path %q must begin with a slash", q.path)
	}
	var body bytes.Buffer
	if q.body != nil {
		if err := json.NewEncoder(&body).Encode(q.body); err != nil {
			return nil, err
		}
	}
	built, err := http.NewRequestWithContext(ctx, q.method, l.url+q.path, &body)
	if err != nil {
		return nil, err
	}
	maps.Copy(built.Header, q.header)
	if name := nameInPath.FindStringSubmatch(q.path); name != nil {
		built.Header.Set("X-TRex-Name", name[1]) // lets the listener notice a rewritten path
	}
	return built, nil
}

func errorOf(r reply) (isForeign bool, _ error) {
	if own := new(Error); json.Unmarshal(r.body, own) == nil && own.Code != "" && own.Message != "" {
		return false, own
	}
	why := fmt.Sprintf("the response has status %d, and is not from TRex. Check the address and any proxy", r.status)
	return true, &Error{"unexpected_response", why}
}

// watched runs the watchdog while it waits for a response's body.
type watched struct {
	body     io.Reader
	watchdog *time.Timer
	silence  time.Duration
}

func (w watched) Read(into []byte) (int, error) {
	w.watchdog.Reset(w.silence)
	defer w.watchdog.Stop()
	return w.body.Read(into)
}

// readJSON fails for a body that was cut short, or is a proxy's page.
func readJSON(body io.Reader) ([]byte, error) {
	data, err := io.ReadAll(body)
	if err == nil && !json.Valid(data) {
		err = errors.New("the response is not JSON")
	}
	return data, err
}

// repeat returns the first definite reply of any listener, to a request that is safe to repeat
// anywhere. If ctx is done first, the reply has its error, and that of the last failure.
func (c *Client) repeat(ctx context.Context, q request) reply {
	return c.persist(ctx, q.maxPause, func(l *listener) reply { return c.attempt(ctx, l, q, readJSON) })
}

// persist calls ask with one listener after another, until its reply is definite or ctx is done.
func (c *Client) persist(ctx context.Context, maxPause time.Duration, ask func(*listener) reply) reply {
	var last error
	for tries := 1; ctx.Err() == nil; tries++ {
		l := c.current.Load()
		r := ask(l)
		if !r.isTemporary() {
			return r
		}
		if ctx.Err() != nil {
			break
		}
		last = r.err
		c.leave(l)
		c.backOff(ctx, tries, r, maxPause)
	}
	return reply{err: givenUp(ctx, last)}
}

// givenUp is the error of a call whose ctx is done. It wraps the last failure before that, if any.
func givenUp(ctx context.Context, last error) error {
	if last == nil {
		return ctx.Err()
	}
	return fmt.Errorf("%w. The last failure was: %w", ctx.Err(), last)
}

// backOff pauses after a number of failed tries, if that is once for each listener.
func (c *Client) backOff(ctx context.Context, tries int, last reply, maxPause time.Duration) {
	if tries%len(c.listeners) != 0 {
		return
	}
	seconds, _ := strconv.ParseUint(last.header.Get("Retry-After"), 10, 16)
	pause := max(shortPause, time.Duration(seconds)*time.Second)
	// Without jitter, callers that were rejected together would return together.
	sleep(ctx, min(pause+rand.N(pause/2), cmp.Or(maxPause, longPause)))
}

func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
