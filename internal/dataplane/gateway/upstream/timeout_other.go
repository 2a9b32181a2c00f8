//go:build !linux

package upstream

import "net"

func setUserTimeout(*net.TCPConn) {}
