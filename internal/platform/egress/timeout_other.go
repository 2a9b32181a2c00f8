//go:build !linux

package egress

import "syscall"

func setUserTimeout(syscall.RawConn) {}
