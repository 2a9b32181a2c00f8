package telemetry

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"
)

// fakeListener returns EMFILE while failing is set.
type fakeListener struct {
	net.Listener
	failing bool
}

func (s *fakeListener) Accept() (net.Conn, error) {
	if s.failing {
		return nil, &net.OpError{Op: "accept", Net: "tcp", Err: syscall.EMFILE}
	}
	return nil, nil
}

// One Accept fails and one succeeds every second for five minutes.
func TestListener_CountsAndThrottlesAcceptErrors(t *testing.T) {
	var out bytes.Buffer
	o := NewOps(slog.New(slog.NewTextHandler(&out, nil)))
	s := &fakeListener{}
	w := o.InstrumentListener(s, "requests").(*instrumentedListener)
	now := time.Now()
	w.now = func() time.Time { return now }
	for range 300 {
		now = now.Add(time.Second)
		s.failing = true
		if _, err := w.Accept(); !errors.Is(err, syscall.EMFILE) {
			t.Fatalf("Accept = %v, want EMFILE", err)
		}
		s.failing = false
		if _, err := w.Accept(); err != nil {
			t.Fatal(err)
		}
	}
	now = now.Add(recoveryPeriod)
	for range 2 {
		if _, err := w.Accept(); err != nil {
			t.Fatal(err)
		}
	}
	warned, again := strings.Count(out.String(), "level=WARN"), strings.Count(out.String(), "accepting connections again")
	if warned != 5 || again != 1 || !strings.Contains(out.String(), "listener=requests") {
		t.Errorf("logged %d warnings and %d recoveries, want 5 and 1:\n%s", warned, again, out.String())
	}
	families, err := o.Registry().Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == "fairlead_accept_errors_total" {
			if n := f.GetMetric()[0].GetCounter().GetValue(); n != 300 {
				t.Errorf("accept errors = %v, want 300", n)
			}
			return
		}
	}
	t.Error("fairlead_accept_errors_total is missing")
}
