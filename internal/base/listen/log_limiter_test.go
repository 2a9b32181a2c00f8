package listen

import (
	"fmt"
	"net"
	"testing"
	"time"
)

func TestLogLimiter_OncePerSourcePerMinute(t *testing.T) {
	var l logLimiter
	now := time.Now()
	one := hostWithoutPort(&net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 1000})
	if again := hostWithoutPort(&net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 2000}); one != again || one != "10.0.0.1" {
		t.Errorf("hostWithoutPort = %s and %s, want 10.0.0.1", one, again)
	}
	if _, ok := l.allow(one, now); !ok {
		t.Error("the first failure was suppressed")
	}
	for i := range 59 {
		if _, ok := l.allow(one, now.Add(time.Duration(i+1)*time.Second)); ok {
			t.Fatalf("logged again after %ds", i+1)
		}
	}
	if _, ok := l.allow("10.0.0.2", now); !ok {
		t.Error("another source was suppressed")
	}
	if suppressed, ok := l.allow(one, now.Add(time.Minute)); !ok || suppressed != 59 {
		t.Errorf("after 1m: allowed %v, suppressed %d; want true, 59", ok, suppressed)
	}
	if suppressed, ok := l.allow(one, now.Add(2*time.Minute)); !ok || suppressed != 0 {
		t.Errorf("after 2m: allowed %v, suppressed %d; want true, 0", ok, suppressed)
	}
}

func TestLogLimiter_BoundsSources(t *testing.T) {
	var l logLimiter
	now := time.Now()
	logged := 0
	for i := range 3 * maxFailureKeys {
		if _, ok := l.allow(fmt.Sprint(i), now); ok {
			logged++
		}
	}
	if len(l.warnings) > maxFailureKeys+1 || logged > maxFailureKeys+1 {
		t.Errorf("too many sources: %d tracked, %d logged", len(l.warnings), logged)
	}
	if l.allow("late", now.Add(failureLogInterval)); len(l.warnings) > 2 {
		t.Errorf("%d sources remain after expiry", len(l.warnings))
	}
}
