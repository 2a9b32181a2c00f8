package controller

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestForEachParallel_SlowCommandsLeaveTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var started atomic.Int32
		timeout, done := errors.New("timed out"), make(chan error)
		go func() {
			done <- forEachParallel(make(commandWindow, 10), make([]int, 100), func(int) error {
				started.Add(1)
				time.Sleep(commandTimeout)
				return timeout
			})
		}()
		if time.Sleep(slowCommand * 3 / 2); started.Load() != 20 {
			t.Errorf("%d commands started, want two windows of 10", started.Load())
		}
		if err := <-done; !errors.Is(err, timeout) || strings.Count(err.Error(), "\n") != maxListedErrors {
			t.Errorf("error = %v, want %d errors and a count of the rest", err, maxListedErrors)
		}
	})
}
