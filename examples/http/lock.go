// Holds a lock through the listeners' HTTP API, with only the standard library (Go 1.19 or later):
//
//	go run lock.go [-ttl 10s] [-work 5s] [-credentials DIRECTORY] NAME LISTENER...
//
// Each listener is unix:PATH or a URL. The program exits with 1 if it loses the lock.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
)

var ErrLost = errors.New("the lock may belong to another client now")

type listener struct {
	url    string
	client *http.Client
}

// Client moves on to the next listener when one fails. Use it for one lock at a time.
type Client struct {
	listeners []listener
	current   int
}

type reply struct {
	Lease, Token   int64
	ValidMs        int64 `json:"valid_ms"`
	Error, Message string
	status         int
	sent           time.Time
}

// left is how much longer a reply with status 200 can be relied on. The monotonic clock stops while
// the machine sleeps, and the wall clock can be set back, so the one that is further ahead counts.
func (r reply) left() time.Duration {
	age := time.Since(r.sent)
	if wall := time.Since(r.sent.Round(0)); wall > age {
		age = wall
	}
	return time.Duration(r.ValidMs)*time.Millisecond - age
}

func (l listener) attempt(ctx context.Context, method, path, body string, timeout time.Duration) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r := reply{sent: time.Now()}
	request, err := http.NewRequestWithContext(ctx, method, l.url+path, strings.NewReader(body))
	if err != nil {
		return r, err
	}
	response, err := l.client.Do(request)
	if err != nil {
		return r, err
	}
	defer response.Body.Close()
	r.status = response.StatusCode
	err = json.NewDecoder(response.Body).Decode(&r)
	if err == nil && (r.status >= 500 || r.status == 408 || r.status == 429) {
		err = errors.New(r.Message)
	}
	return r, err
}

// ask returns the first definite reply of any listener. It fails only when ctx is done.
func (c *Client) ask(ctx context.Context, method, path, body string, timeout time.Duration) (reply, error) {
	for tries := 1; ; tries++ {
		r, err := c.listeners[c.current].attempt(ctx, method, path, body, timeout)
		if err == nil {
			return r, nil
		}
		if ctx.Err() != nil {
			return reply{}, ctx.Err()
		}
		log.Printf("%v; asking again", err)
		c.current = (c.current + 1) % len(c.listeners)
		if tries%len(c.listeners) == 0 {
			sleep(ctx, 250*time.Millisecond)
		}
	}
}

// Lock waits for the lock, calls work with the fencing token, and releases the lock when work has
// returned. Work must stop as soon as its context is done.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration, work func(context.Context, int64)) error {
	for {
		grant, err := c.ask(ctx, "POST", "/v1/leases", fmt.Sprintf(`{"ttl_ms":%d}`, ttl.Milliseconds()), ttl/2)
		if err != nil {
			return err
		}
		if grant.status != 200 {
			return errors.New(grant.Message)
		}
		path := fmt.Sprintf("/v1/locks/%s?lease=%d", url.PathEscape(name), grant.Lease)
		r := reply{status: 423}
		for r.status == 423 || (r.status == 200 && r.left() < time.Duration(r.ValidMs)*time.Millisecond/2) {
			r, err = c.ask(ctx, "PUT", path+"&block=true", "", ttl/2)
		}
		if r.Error == "lease_not_found" {
			continue
		}
		if r.status == 200 {
			err = c.hold(ctx, path, ttl, r, work)
		} else if err == nil {
			err = errors.New(r.Message)
		}
		release, cancel := context.WithTimeout(context.Background(), ttl) // by then it has expired
		c.ask(release, "DELETE", fmt.Sprintf("/v1/leases/%d", grant.Lease), "", ttl/4)
		cancel()
		return err
	}
}

// hold runs work, and renews the lock that last has granted until work has returned.
func (c *Client) hold(ctx context.Context, path string, ttl time.Duration, last reply, work func(context.Context, int64)) error {
	working, stopWork := context.WithCancel(ctx)
	renewing, stopRenewing := context.WithCancel(context.Background())
	done, replies := make(chan struct{}), make(chan reply)
	go func(token int64) { defer close(done); work(working, token) }(last.Token)
	go func(r reply) {
		defer close(replies)
		for renewing.Err() == nil {
			sleep(renewing, ttl/3-time.Since(r.sent))
			r, _ = c.ask(renewing, "PUT", path, "", ttl/6)
			replies <- r
		}
	}(last)
	defer func() {
		stopWork()
		stopRenewing()
		for range replies {
		}
		<-done
	}()
	for last.left() > 0 {
		wait := last.left()
		if wait > 250*time.Millisecond { // timers stand still while the machine sleeps
			wait = 250 * time.Millisecond
		}
		select {
		case <-time.After(wait):
		case next := <-replies:
			if last.left() <= 0 || next.Token != last.Token {
				return ErrLost
			}
			last = next
		case <-done:
			if last.left() > 0 {
				return ctx.Err()
			}
		}
	}
	return ErrLost
}

func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}

// NewClient takes the listeners' addresses, and for https a directory from `trex cert issue`.
func NewClient(addresses []string, credentials string) (*Client, error) {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if credentials != "" {
		ca, err := os.ReadFile(credentials + "/ca.pem")
		if err != nil {
			return nil, err
		}
		config.RootCAs.AppendCertsFromPEM(ca)
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(credentials+"/node.pem", credentials+"/node.key")
			return &pair, err // read for each connection, because the files get renewed
		}
	}
	c := &Client{}
	for _, address := range addresses {
		transport := &http.Transport{TLSClientConfig: config}
		if socket := strings.TrimPrefix(address, "unix:"); socket != address {
			address = "http://localhost"
			transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "unix", socket)
			}
		}
		c.listeners = append(c.listeners, listener{strings.TrimSuffix(address, "/"), &http.Client{Transport: transport}})
	}
	return c, nil
}

func main() {
	ttl := flag.Duration("ttl", 10*time.Second, "the time from this program's death until the lock is free")
	duration := flag.Duration("work", 5*time.Second, "how long to hold the lock")
	credentials := flag.String("credentials", "", "for https, a directory from `trex cert issue`")
	flag.Parse()
	if flag.NArg() < 2 {
		log.Fatal("usage: go run lock.go [OPTIONS] NAME LISTENER...")
	}
	client, err := NewClient(flag.Args()[1:], *credentials)
	if err != nil {
		log.Fatal(err)
	}
	err = client.Lock(context.Background(), flag.Arg(0), *ttl, func(ctx context.Context, token int64) {
		fmt.Println("working with token", token)
		sleep(ctx, *duration)
		fmt.Println("stopped")
	})
	if err != nil {
		log.Fatal(err)
	}
}
