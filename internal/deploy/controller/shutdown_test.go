package controller_test

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// closingGateways drops all gateways when leadership is lost, like the real server. During shutdown,
// States blocks until that has happened.
type closingGateways struct {
	controller.Gateways
	stopping, steppedDown chan struct{}
}

func (g *closingGateways) States() []routing.GatewayState {
	select {
	case <-g.stopping:
		<-g.steppedDown
		return nil
	default:
		return g.Gateways.States()
	}
}

func TestShutdown_RaisesNoAlert(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var log bytes.Buffer // read only after the leader has stopped
		g := &closingGateways{stopping: make(chan struct{}), steppedDown: make(chan struct{})}
		c := r.start(options{edit: func(cfg *controller.Config) {
			g.Gateways, cfg.Gateways = cfg.Gateways, g
			cfg.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))
		}, elect: func(cfg *leader.Config) {
			cfg.OnChange = func(leads bool) {
				if !leads {
					close(g.steppedDown)
				}
			}
		}})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		time.Sleep(20*time.Second + 300*time.Millisecond) // between two membership checks
		close(g.stopping)
		c.stop()
		if text := log.String(); strings.Contains(text, "msg=alert") {
			t.Errorf("an alert was logged:\n%s", text)
		}
		if a := c.Alerts(); len(a) > 0 {
			t.Errorf("alerts after shutdown = %q, want none", a)
		}
	})
}
