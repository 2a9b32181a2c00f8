package gatewaytest_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
)

// recordingCaller is a Caller that records violations.
type recordingCaller struct {
	*gatewaytest.Caller
	violations []string
}

func (c *recordingCaller) advance(n int) {
	for range n {
		time.Sleep(100 * time.Millisecond)
		c.Tick(10)
	}
}

func (c *recordingCaller) startInstance(instance, revision string) {
	c.OnOffer(fleet.Instance{ID: instance, Service: "a", Revision: revision}, revision)
}

func TestCaller_DetectsViolations(t *testing.T) {
	for _, tc := range []struct {
		name      string
		exclusive bool
		do        func(s *gatewaytest.Sim, p *gatewaytest.SimPublisher, c *recordingCaller)
		want      string // empty if no violation is expected
	}{
		{"steady state", false, func(_ *gatewaytest.Sim, _ *gatewaytest.SimPublisher, c *recordingCaller) { c.advance(30) }, ""},
		{"instance drains", false, func(_ *gatewaytest.Sim, p *gatewaytest.SimPublisher, c *recordingCaller) {
			c.advance(20)
			c.startInstance("2", "a-2")
			p.Offer(table(epoch(1), 2, "a-2"))
			synctest.Wait()
			c.OnWithdraw("1")
			c.advance(15)
			c.OnExit("1", 1500*time.Millisecond)
		}, ""},
		{"busy instance is stopped", false, func(_ *gatewaytest.Sim, p *gatewaytest.SimPublisher, c *recordingCaller) {
			c.advance(20)
			c.startInstance("2", "a-2")
			p.Offer(table(epoch(1), 2, "a-2"))
			synctest.Wait()
			c.OnWithdraw("1")
			c.OnExit("1", time.Millisecond)
		}, "lost a request"},
		{"one of two instances is killed", false, func(_ *gatewaytest.Sim, _ *gatewaytest.SimPublisher, c *recordingCaller) {
			c.startInstance("2", "a-1")
			c.advance(20)
			c.OnExit("1", -1)
			c.advance(20)
		}, ""},
		{"no instances", false, func(_ *gatewaytest.Sim, _ *gatewaytest.SimPublisher, c *recordingCaller) {
			c.advance(5)
			c.OnWithdraw("1")
			c.advance(20)
		}, "has been queued for"},
		{"route to a revision without instances", false, func(_ *gatewaytest.Sim, p *gatewaytest.SimPublisher, c *recordingCaller) {
			p.Offer(table(epoch(1), 2, "a-2"))
			synctest.Wait()
			c.advance(20)
		}, "has been queued for"},
		{"revisions overlap", false, func(s *gatewaytest.Sim, p *gatewaytest.SimPublisher, c *recordingCaller) {
			staggerHandover(s, p, c)
		}, ""},
		{"revisions overlap in an exclusive handover", true, func(s *gatewaytest.Sim, p *gatewaytest.SimPublisher, c *recordingCaller) {
			staggerHandover(s, p, c)
		}, "is still serving one"},
		{"gateway restarts", false, func(s *gatewaytest.Sim, _ *gatewaytest.SimPublisher, c *recordingCaller) {
			c.advance(20)
			s.Gateway("g").Restart()
			c.advance(20)
		}, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withSim(t, func(t *testing.T, s *gatewaytest.Sim) {
				c := &recordingCaller{}
				c.Caller = s.NewCaller(gatewaytest.CallerConfig{
					Service: "a", MaxQueueWait: time.Second, Exclusive: tc.exclusive,
					OnViolation: func(description string) { c.violations = append(c.violations, description) },
				})
				p := s.Attach(gatewaytest.PublisherConfig{})
				c.startInstance("1", "a-1")
				p.Offer(table(epoch(1), 1, "a-1"))
				synctest.Wait()
				tc.do(s, p, c)
				got := strings.Join(c.violations, "\n")
				if tc.want == "" && got != "" || !strings.Contains(got, tc.want) {
					t.Errorf("violations = %q, want %q", got, tc.want)
				}
				if tc.want == "" && c.ResponseCounts()["a-1"] == 0 {
					t.Error("no request was served")
				}
			}, "g", "h")
		})
	}
}

// staggerHandover switches one gateway to a new revision before the other.
func staggerHandover(s *gatewaytest.Sim, p *gatewaytest.SimPublisher, c *recordingCaller) {
	c.startInstance("2", "a-2")
	c.advance(5)
	s.Gateway("h").SetLag(2 * time.Second)
	p.Offer(table(epoch(1), 2, "a-2"))
	synctest.Wait()
	c.advance(20)
}
