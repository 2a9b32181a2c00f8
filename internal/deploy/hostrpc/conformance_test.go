package hostrpc_test

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestServer_HostConformance(t *testing.T) {
	hosttest.Run(t, func(t *testing.T) hosttest.Harness {
		p := newFixture(t, nil)
		p.start(t, "alpha")
		p.start(t, "beta")
		return hosttest.Harness{
			Hosts: p.Server, Names: []string{"alpha", "beta"}, Epoch: epoch,
			Template: hosttest.TemplateOf,
			Crash:    func(h string) { p.crash(t, h) },
			Connect:  func(h string) { p.start(t, h) },
		}
	})
}
