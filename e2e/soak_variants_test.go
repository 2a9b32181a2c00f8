//go:build slow && privileged

package e2e

import (
	"strings"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// soakVariant is one way to run testapp. Consecutive revisions use the variants in turn.
type soakVariant struct {
	args      []string
	processes int // per instance: the shim, testapp and any network helpers
}

// newVariants returns a container on an assigned port, a process, and a container on a fixed port.
func (s *soak) newVariants() []soakVariant {
	ledger := strings.Replace(s.serveLedger("hello"), "127.0.0.1", "host.containers.internal", 1)
	config := imagetest.Config{Entrypoint: []string{"/testapp"}, Env: []string{"LEDGER_URL=http://" + ledger}}
	image := imagetest.Image(s.t, config, imagetest.Program(s.t, testapp, "/testapp"))
	ref := imagetest.StartRegistry(s.t).Push(s.t, "testapp:1", image).Image
	return []soakVariant{
		{args: []string{"--image", ref, "--host-access", "loopback", "--port", "0"}, processes: 3},
		{args: []string{"--image", "", "--", testapp}, processes: 2},
		{args: []string{"--image", ref, "--host-access", "loopback", "--port", "8080"}, processes: 3},
	}
}

func (s *soak) variant(revision int) soakVariant { return s.variants[revision%len(s.variants)] }

// soakRequestGroup puts three of every five revisions in a shared group, so that each variant is
// deployed into, within, out of and outside the group.
func soakRequestGroup(revision int) string {
	if revision%5 >= 2 {
		return "shared"
	}
	return ""
}
