//go:build !linux

package balance

import (
	"net"
	"time"
)

func setUserTimeout(*net.TCPConn, time.Duration) {}
