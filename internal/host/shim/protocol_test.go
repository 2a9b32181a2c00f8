package shim

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestAwaitSuccess_NamesStepOfThisProgram(t *testing.T) {
	exited := make(chan syscall.WaitStatus, 1)
	exited <- 1 << 8
	step := Step{Command: Command{Path: ThisProgram, Args: []string{"fairlead-container"}}}
	err := awaitSuccess(step, exited, time.Now().Add(time.Hour))
	if err == nil || !strings.Contains(err.Error(), step.Args[0]) || strings.Contains(err.Error(), ThisProgram) {
		t.Errorf("error = %v, want the step's name instead of its path", err)
	}
}
