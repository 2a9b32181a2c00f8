package proxy

import (
	"context"
	"os"

	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
)

// answerMayCall tells an instance's network whether the workload may connect to the port of a service's instance, as
// resolvers and xDS clients do. It closes answers.
func (c *Caller) answerMayCall(ctx context.Context, service string, answers *os.File) {
	defer answers.Close()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	c.p.awaitService(ctx, service)
	listed, exists := c.p.describe(service)
	if !exists {
		return
	}
	answer := byte(0)
	if c.cfg.Identity.MayCall(listed) && !c.revoked() {
		answer = instancenet.AnswerAllowed
	}
	_, _ = answers.Write([]byte{answer}) // the instance may have exited
}

// awaitService waits until a service is known, because a new one's callers may learn of it before this agent.
func (p *Proxy) awaitService(ctx context.Context, service string) {
	for ctx.Err() == nil {
		changed := p.changed.Wait()
		if _, known := p.describe(service); known {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
