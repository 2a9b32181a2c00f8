package shim

import (
	"cmp"
	"io"
	"os"
	"sync"
	"syscall"
)

// This file keeps an instance reachable when its host gets a new address. The shim relays the connections, so that they
// outlast a restart of the host, as direct ones do.

// Exposure is an address of the machine whose TCP connections go to the same port at TargetIP.
type Exposure struct {
	IP, TargetIP []byte
	Port         int
}

func socketAddress(ip []byte, port int) (family int, _ syscall.Sockaddr) {
	if len(ip) == 4 {
		return syscall.AF_INET, &syscall.SockaddrInet4{Addr: [4]byte(ip), Port: port}
	}
	return syscall.AF_INET6, &syscall.SockaddrInet6{Addr: [16]byte(ip), Port: port}
}

// expose handles [OpExpose].
func (s *shim) expose(e Exposure) *Failure {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.exposed[string(e.IP)] != nil {
		return nil
	}
	_, addr := socketAddress(e.IP, e.Port)
	fd, err := bind(syscall.SOCK_STREAM, addr)
	if err != nil {
		return asFailure(err)
	}
	listener := os.NewFile(uintptr(fd), "exposed")
	s.exposed[string(e.IP)] = listener
	go acceptEach(listener, func(client int) { go e.relay(client) })
	return nil
}

// relay takes ownership of a non-blocking connection.
func (e Exposure) relay(client int) {
	family, target := socketAddress(e.TargetIP, e.Port)
	server, err := syscall.Socket(family, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		reset(client)
		return
	}
	if cmp.Or(syscall.Connect(server, target), syscall.SetNonblock(server, true)) != nil {
		syscall.Close(server)
		reset(client)
		return
	}
	var ends [2]*os.File
	for i, fd := range []int{client, server} {
		_ = syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_NODELAY, 1)
		_ = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_KEEPALIVE, 1)
		ends[i] = os.NewFile(uintptr(fd), "relayed")
		defer ends[i].Close()
	}
	var copying sync.WaitGroup
	for i, from := range ends {
		to := ends[1-i]
		copying.Go(func() {
			_, err := io.Copy(struct{ io.Writer }{to}, struct{ io.Reader }{from})
			raw, _ := to.SyscallConn()         // it fails only for nil
			_ = raw.Control(func(fd uintptr) { // it fails once the other direction has
				if err == nil {
					_ = syscall.Shutdown(int(fd), syscall.SHUT_WR)
				} else { // a broken stream must not look complete
					_ = syscall.SetsockoptLinger(int(fd), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
				}
			})
			if err != nil {
				to.Close()
			}
		})
	}
	copying.Wait()
}
