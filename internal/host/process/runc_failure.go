package process

import (
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// runcDied matches what runc prints when its own process in the container dies, or cannot be created.
var runcDied = naming.LazyRegexp(`(?i)pthread_create|new OS thread|temporarily unavailable|init-p: connection reset|goroutine \d+ \[`)

// RuncFailure returns the error for a command that runc could not start, given its output. That may be runc's crash dump.
func RuncFailure(output []byte) error {
	if runcDied().Match(output) {
		return errcode.New(errcode.Exhausted, "", "cannot start the command: the container has reached its limit on processes or memory; "+
			"raise the limit or, if the program leaves zombies, set init")
	}
	first, _, _ := strings.Cut(strings.TrimSpace(string(output)), "\n")
	return errcode.New(errcode.Invalid, "", "cannot start the command: %s", first)
}
