package gateway

import (
	"context"
	"testing"
	"testing/synctest"
)

func TestRequestContext_RunsEachFunctionThatWasNotStopped(t *testing.T) {
	t.Parallel()
	for _, byParent := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var c requestContext
			parent, cancel := context.Background(), func() { c.cancel(errHandover) }
			if byParent {
				parent, cancel = context.WithCancel(parent)
			}
			c.init(parent)
			ran := make(chan string, 4)
			after := func(name string) func() bool { return c.AfterFunc(func() { ran <- name }) }
			if !after("stopped")() {
				t.Error("a function could not be stopped")
			}
			stops := []func() bool{after("first"), after("second")}
			cancel()
			stops = append(stops, after("late"))
			synctest.Wait()
			for _, stop := range stops {
				if stop() || len(ran) != len(stops) {
					t.Errorf("by the parent: %t; %d functions ran, or one was stopped afterwards", byParent, len(ran))
				}
			}
		})
	}
}
