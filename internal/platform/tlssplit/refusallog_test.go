package tlssplit

import (
	"fmt"
	"net"
	"testing"
	"time"
)

func TestRefusedHandshakesAreSpokenOfOncePerSourceAndMinuteWithTheirNumber(t *testing.T) {
	var l logLimiter
	now := time.Now()
	one := hostOf(&net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 1000})
	if again := hostOf(&net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 2000}); one != again || one != "10.0.0.1" {
		t.Errorf("two connections of one source are %s and %s", one, again)
	}
	if _, ok := l.allow(one, now); !ok {
		t.Error("the first is not spoken of")
	}
	for i := range 59 {
		if _, ok := l.allow(one, now.Add(time.Duration(i+1)*time.Second)); ok {
			t.Fatalf("it is spoken of again after %d s", i+1)
		}
	}
	if _, ok := l.allow("10.0.0.2", now); !ok {
		t.Error("another source is not spoken of")
	}
	if suppressed, ok := l.allow(one, now.Add(time.Minute)); !ok || suppressed != 59 {
		t.Errorf("after a minute: %v, %d were not spoken of", ok, suppressed)
	}
	if suppressed, ok := l.allow(one, now.Add(2*time.Minute)); !ok || suppressed != 0 {
		t.Errorf("after another: %v, %d were not spoken of", ok, suppressed)
	}
}

func TestManySourcesOfRefusedHandshakesTakeNoRoomWithoutEnd(t *testing.T) {
	var l logLimiter
	now := time.Now()
	spoken := 0
	for i := range 3 * maxSources {
		if _, ok := l.allow(fmt.Sprint(i), now); ok {
			spoken++
		}
	}
	if len(l.sources) > maxSources+1 || spoken > maxSources+1 {
		t.Errorf("%d sources are remembered, %d were spoken of", len(l.sources), spoken)
	}
	if l.allow("late", now.Add(failureLogInterval)); len(l.sources) > 2 {
		t.Errorf("%d are remembered after their time", len(l.sources))
	}
}
