//go:build !linux

package agent

import (
	"errors"
	"net"
)

// peerUID always fails, because the agent runs only on Linux.
func peerUID(*net.UnixConn) (uint32, error) { return 0, errors.ErrUnsupported }
