package hostrpc_test

import (
	"context"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// startInProcess runs a host in the test process and waits until it attaches.
func (p *fixture) startInProcess(t *testing.T, leave time.Duration) (end func(), ended <-chan error) {
	t.Helper()
	cfg := hostConfig("alpha", p.dir, p.addr)
	cfg.LeaveTimeout = leave
	h, err := host.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	p.await(t, "host alpha reported", func(st fleet.HostState) bool { return st.Connected && st.Reported && !st.Left })
	return cancel, done
}

func TestShutdown_HostWaitsForRelease(t *testing.T) {
	p := newFixture(t, nil)
	end, ended := p.startInProcess(t, time.Hour)
	st := p.await(t, "free disk space", func(st fleet.HostState) bool { return st.FreeBytes > 0 })
	if st.Leaving || st.Left || st.UnschedulableReason != "" {
		t.Errorf("state of a running host = %+v", st)
	}
	end()
	p.await(t, "the shutdown notice", func(st fleet.HostState) bool { return st.Leaving && st.Connected && !st.Left })
	if err := p.PermitExit(t.Context(), epoch, "alpha", workload.ExitPermission{Empty: true}); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil {
		t.Errorf("Run: %v", err)
	}
	p.await(t, "the final report", func(st fleet.HostState) bool { return st.Left && !st.Connected && len(st.Instances) == 0 })
	end, ended = p.startInProcess(t, 50*time.Millisecond) // reattaching clears Left
	end()
	if err := <-ended; err != nil { // without a release, it exits after LeaveTimeout
		t.Errorf("Run: %v", err)
	}
	p.await(t, "the final report", func(st fleet.HostState) bool { return st.Left && !st.Connected })
}
