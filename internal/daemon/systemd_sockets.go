package daemon

import (
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/activation"
	systemd "github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"
)

// keptSockets holds the sockets on which the gateway of `up` accepts requests. At a restart they stay open in
// systemd's file descriptor store, so that new connections wait for the next process instead of being refused.
var keptSockets socketStore

// socketStore passes listening sockets from one process to the next. It is safe for concurrent use.
type socketStore struct {
	mu        sync.Mutex
	inherited []*net.TCPListener // not yet claimed by listen
	open      sync.Map           // set of *keptListener
}

const storedSocketName = "FDNAME=requests"

// inherit takes the previous process's sockets out of the store, so that they close if this process fails.
func (s *socketStore) inherit() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range activation.Files(true) {
		l, _ := net.FileListener(f)
		if tcp, ok := l.(*net.TCPListener); ok {
			s.inherited = append(s.inherited, tcp)
		}
		f.Close()
	}
	if len(s.inherited) > 0 {
		_, _ = systemd.SdNotify(false, "FDSTOREREMOVE=1\n"+storedSocketName) // reportUp logs a broken connection to systemd
	}
}

// find returns the inherited socket with the address, or nil. With claim, the caller becomes its owner.
func (s *socketStore) find(address string, claim bool) (found *net.TCPListener) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inherited = slices.DeleteFunc(s.inherited, func(l *net.TCPListener) bool {
		have := l.Addr().(*net.TCPAddr)
		switch want, err := net.ResolveTCPAddr("tcp", address); {
		case err != nil || have.Port != want.Port:
			return false
		case have.IP.Equal(want.IP), have.IP.IsUnspecified() && (want.IP == nil || want.IP.IsUnspecified()):
			found = l
			return claim
		case have.IP.IsUnspecified() || want.IP == nil || want.IP.IsUnspecified():
			l.Close() // the configuration has changed, and the two addresses conflict
			return true
		}
		return false
	})
	return found
}

// listen returns the inherited socket with the address, or a new one.
func (s *socketStore) listen(_, address string) (net.Listener, error) {
	l := s.find(address, true)
	if l == nil {
		opened, err := net.Listen("tcp", address)
		if err != nil {
			return nil, err
		}
		l = opened.(*net.TCPListener)
	}
	kept := &keptListener{TCPListener: l, store: s, closed: make(chan struct{})}
	s.open.Store(kept, nil)
	return kept, nil
}

// closeUnclaimed closes the inherited sockets that the configuration no longer has.
func (s *socketStore) closeUnclaimed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.inherited {
		l.Close()
	}
	s.inherited = nil
}

// handOver gives the open sockets to systemd, if that is the parent, and stops accepting connections on them.
func (s *socketStore) handOver() error {
	manager := os.Getenv("NOTIFY_SOCKET")
	if manager == "" {
		return nil
	}
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	for key := range s.open.Range {
		l := key.(*keptListener)
		if raw, rawErr := l.SyscallConn(); rawErr == nil {
			_ = raw.Control(func(fd uintptr) { // it fails if l has just been closed
				message := []byte("FDSTORE=1\n" + storedSocketName)
				err = errors.Join(err, unix.Sendmsg(socket, message, unix.UnixRights(int(fd)), &unix.SockaddrUnix{Name: manager}, 0))
			})
		}
		_ = l.SetDeadline(time.Now())
	}
	return err
}

// retain is like handOver, for the next gateway in this process.
func (s *socketStore) retain() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.open.Range {
		l := key.(*keptListener)
		f, err := l.File()
		if err != nil {
			return err
		}
		next, err := net.FileListener(f)
		if f.Close(); err != nil {
			return err
		}
		s.inherited = append(s.inherited, next.(*net.TCPListener))
		_ = l.SetDeadline(time.Now())
	}
	return nil
}

// keptListener leaves new connections to the next process once its deadline is set. An HTTP server that is shutting
// down would close them without an answer.
type keptListener struct {
	*net.TCPListener
	store  *socketStore
	closed chan struct{}
}

func (l *keptListener) Accept() (net.Conn, error) {
	conn, err := l.TCPListener.Accept()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		<-l.closed
		return nil, net.ErrClosed
	}
	return conn, err
}

func (l *keptListener) Close() error {
	if _, open := l.store.open.LoadAndDelete(l); open {
		close(l.closed)
	}
	return l.TCPListener.Close()
}
