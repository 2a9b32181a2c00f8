//go:build !linux

package remote

import "syscall"

func setUserTimeout(syscall.RawConn) {}
