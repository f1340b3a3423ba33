// One connection to a voter, as in src/trex_paxos/client/driver/connection.py.

package main

import (
	"context"
	"io"
	"math"
	"net"
	"syscall"
	"unsafe"
)

const (
	relayID = 1 // no other request has it

	bindAddressNoPort = 24 // options of Linux that the package syscall lacks
	userTimeout       = 18
)

// A link belongs to its driver's loop. Only its own goroutine reads the socket, outside that loop.
type link struct {
	voter        int             // at the other end of the socket
	socket       *net.TCPConn    // nil until TCP has connected
	session      *session        // nil during a handshake
	raw          syscall.RawConn // of the socket, also before TCP has connected
	stopDial     func()
	hasEnded     bool
	isRelayed    bool
	wasWaiting   bool    // as a spare, it had unacknowledged bytes at the last look
	replies      []reply // those that nobody has taken yet
	isMute       bool    // nothing has come since the last ask
	heardAt      float64
	askedAt      float64 // when it got, as a spare, the oldest request that it had not answered
	roundTrip    float64
	endedWatches []int // the voter has yet to be told
}

func (l *link) silence(least float64) float64 { return math.Max(least, 4*l.roundTrip) }

func (l *link) close() {
	l.hasEnded = true
	l.stopDial()
	if l.socket != nil {
		l.socket.Close()
	}
}

func (l *link) write(batch ...message) {
	var frames []byte
	for _, each := range batch {
		frames = append(frames, frame(each)...)
	}
	if len(frames) > 0 && !l.hasEnded {
		l.session.Write(frames)
	}
}

// connect begins a connection, and calls `use` outside the loop once TCP has connected.
func (d *driver) connect(voter int, use func(*link)) *link {
	d.events["connects"]++
	dialing, stop := context.WithCancel(context.Background())
	l := &link{voter: voter, stopDial: stop}
	dialer := net.Dialer{
		LocalAddr: &net.TCPAddr{IP: net.ParseIP(d.Address)},
		KeepAlive: -1,
		Control: func(_, _ string, raw syscall.RawConn) error {
			d.do(func() { l.raw = raw })
			return raw.Control(func(file uintptr) {
				syscall.SetsockoptInt(int(file), syscall.IPPROTO_IP, bindAddressNoPort, 1)
			})
		},
	}
	go func() {
		defer d.do(l.close)
		socket, err := dialer.DialContext(dialing, "tcp", plan.Voters[voter-1])
		if err != nil {
			return
		}
		d.do(func() { l.socket = socket.(*net.TCPConn) })
		if dialing.Err() == nil { // or else the link was closed before it had its socket
			use(l)
		}
	}()
	return l
}

// read makes a handshake, and then delivers replies until the connection ends.
func (d *driver) read(l *link, under io.ReadWriter) {
	s := handshake(under, d.Certificate, key)
	if s == nil {
		return
	}
	l.keepAlive()
	d.do(func() {
		d.events["handshakes"]++
		l.session = s
	})
	for got := readReply(s); got != nil; got = readReply(s) {
		opensRelay := got.id() == relayID && !got.isRefusal()
		d.do(func() {
			l.isMute, l.heardAt = false, now()
			if d.leader != nil && d.leader.link == l {
				d.leader.receive(got)
			} else {
				l.replies = append(l.replies, got)
			}
			if opensRelay {
				l.session, l.isRelayed = nil, true
			}
		})
		if opensRelay {
			d.read(l, s)
			return
		}
	}
}

// keepAlive follows runtime/net/keepalive.py.
func (l *link) keepAlive() {
	must(l.socket.SyscallConn()).Control(func(file uintptr) {
		syscall.SetsockoptInt(int(file), syscall.SOL_SOCKET, syscall.SO_KEEPALIVE, 1)
		syscall.SetsockoptInt(int(file), syscall.IPPROTO_TCP, syscall.TCP_KEEPIDLE, 15)
		syscall.SetsockoptInt(int(file), syscall.IPPROTO_TCP, syscall.TCP_KEEPINTVL, 5)
		syscall.SetsockoptInt(int(file), syscall.IPPROTO_TCP, userTimeout, 30000)
	})
}

func (l *link) isAcknowledged() bool {
	waiting := int32(1)
	must(l.socket.SyscallConn()).Control(func(file uintptr) {
		syscall.Syscall(syscall.SYS_IOCTL, file, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&waiting)))
	})
	return waiting == 0
}

// ask returns the reply to one request, or nil. It drops the replies to earlier ones.
func (d *driver) ask(s *scope, l *link, deadline float64, request message) reply {
	l.write(request)
	l.isMute = true
	for d.within(s, deadline, func() bool { return len(l.replies) > 0 || l.hasEnded }) && !l.hasEnded {
		got := l.replies[0]
		l.replies = l.replies[1:]
		if got.id() == request[1] {
			return got
		}
	}
	return nil
}

// isCutOff follows runtime/net/reachability.py.
func (d *driver) isCutOff(s *scope, voter int) bool {
	d.events["knocks"]++
	l := d.connect(voter, func(*link) {})
	defer l.close()
	d.within(s, never, func() bool { return l.raw != nil || l.hasEnded })
	d.within(s, now()+0.5, func() bool { return l.hasEnded })
	return l.socket == nil && !l.hasPeer()
}

// hasPeer asks the kernel, since a wait also ends if this process is slow.
func (l *link) hasPeer() (has bool) {
	if l.raw != nil {
		l.raw.Control(func(file uintptr) {
			_, err := syscall.Getpeername(int(file))
			has = err == nil
		})
	}
	return has
}
