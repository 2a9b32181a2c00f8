package daemon

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// port is an address that a flag names.
type port struct{ flag, address string }

// free says which of the addresses cannot be listened on, and leaves nothing
// behind: a process that cannot have its ports changes nothing.
func free(ports ...port) error {
	for _, p := range ports {
		l, err := net.Listen("tcp", p.address)
		if err != nil {
			return cannotListen(p.flag, p.address, err)
		}
		if err := l.Close(); err != nil {
			return fmt.Errorf("cannot try %s: %w", p.address, err)
		}
	}
	return nil
}

func cannotListen(flag, address string, err error) error {
	hint := fmt.Sprintf("name another by %s; a port of 0 picks one", flag)
	if errors.Is(err, syscall.EADDRINUSE) {
		return errcode.New(errcode.Invalid, "stop what listens there, or "+hint, "cannot listen on %s (%s): it is in use", address, flag)
	}
	return errcode.New(errcode.Invalid, hint, "cannot listen on %s (%s): %w", address, flag, err)
}

// advertised is where others reach what listens here. A name is better than
// an address that means every machine.
func advertised(named, listening string) string {
	if named != "" {
		return named
	}
	host, port, err := net.SplitHostPort(listening)
	if err != nil {
		return listening
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		if name, err := os.Hostname(); err == nil {
			return net.JoinHostPort(name, port)
		}
	}
	return listening
}
