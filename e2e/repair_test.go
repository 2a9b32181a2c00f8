//go:build slow

package e2e

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// editStore calls f on the store. The control plane must be stopped.
func (p *cluster) editStore(f func(s store.Store) error) {
	p.t.Helper()
	path := filepath.Join(p.data, "control", "store.db")
	if _, err := os.Stat(path); err != nil {
		p.t.Fatal(err)
	}
	s, err := sqlite.Open(sqlite.Options{Path: path})
	if err != nil {
		p.t.Fatal(err)
	}
	if err := f(s); err != nil {
		p.t.Errorf("cannot edit the store: %v", err)
	}
	if err := s.Close(); err != nil {
		p.t.Fatal(err)
	}
}

// markServing marks a revision as serving, as if the controller had crashed before moving traffic.
func markServing(name string) func(s store.Store) error {
	return func(s store.Store) error {
		ctx := context.Background()
		d, err := s.Get(ctx, store.Key{Kind: service.KindRevision.Name, Name: name})
		if err != nil {
			return err
		}
		body := bytes.Replace(d.Body, []byte(`"state":"failed"`), []byte(`"state":"serving"`), 1)
		_, err = s.Apply(ctx, store.Transaction{ID: ulid.Make().String(), Writes: []store.Write{{Key: d.Key, Expect: d.Version, Body: body}}})
		return err
	}
}

// wipeSlots deletes a stopped host's assignments.
func (p *cluster) wipeSlots(host string) {
	p.t.Helper()
	for _, dirName := range []string{"slots", "instances"} {
		dir := filepath.Join(p.data, "host", host, dirName)
		entries, err := os.ReadDir(dir)
		if err != nil || len(entries) == 0 {
			p.t.Fatalf("%s is empty or unreadable: %v", dir, err)
		}
		for _, e := range entries {
			if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
				p.t.Fatal(err)
			}
		}
	}
}

func TestRepair_FailingServiceDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	p, f := newFaultyCluster(t)
	others := []string{"before", "zulu"} // sorted before and after the unrepairable service
	callers := map[string]*caller{}
	p.deploy("hello", "--instances", "2")
	for _, s := range others {
		p.deploy(s, "--instances", "2")
		callers[s] = p.call(s, 2, rev1(s))
	}
	// Fail a deploy at its last write. Its revision is wrongly marked as serving below.
	p.deploy("marked")
	callers["marked"] = p.call("marked", 2)
	f.injectOnce(t, crashpoints.ErrorBefore, "event marked.", "StepDone deploy finalize")
	p.mustFail("injected failure", p.deployArgs("marked", "--env", "A=b")...)
	p.waitServing("marked", rev1("marked"))

	for _, s := range []string{"hello", "before", "zulu", "marked"} {
		p.markDown(instancesOf(s))
	}
	for _, m := range append([]*member{p.control}, p.hosts...) {
		m.kill()
	}
	killStrays(t, filepath.Join(p.data, "host"))
	p.editStore(markServing(rev2("marked")))
	for _, h := range p.hosts {
		p.wipeSlots(h.name)
	}
	refused := f.injectAlways(t, crashpoints.ErrorBefore, "assign hello-00001")
	for _, m := range append([]*member{p.control}, p.hosts...) {
		m.start()
	}
	for _, s := range others {
		p.waitServing(s, rev1(s))
		p.markUp(instancesOf(s), detectionDelay)
		callers[s].waitMore(20)
		callers[s].expect(rev1(s), rev2(s))
		p.must(p.deployArgs(s, "--env", "A=b")...)
		p.waitServing(s, rev2(s))
		callers[s].expect(rev2(s))
		callers[s].finish()
	}
	eventually(t, "marked serves again, or its deploy has already been retried", func() bool {
		return p.servingMismatch("marked", rev1("marked")) == "" || p.servingMismatch("marked", rev2("marked")) == ""
	})
	p.markUp(instancesOf("marked"), detectionDelay)
	p.control.waitFor(`msg="cannot reconcile service" component=control service=hello`)
	p.waitServing("marked", rev2("marked"))
	if s := p.status("marked"); len(s.Revisions) != 2 || s.Deployment.Attempt < 2 {
		t.Errorf("status = %+v, want 2 revisions and a retried deploy", s)
	}
	callers["marked"].finish()
	refused.remove()
	p.waitServing("hello", rev1("hello"))
}

func TestCrash_InstanceLosesOnlyInFlightRequests(t *testing.T) {
	t.Parallel()
	p := newCluster(t, clusterOptions{})
	p.deploy("hello", "--instances", "2")
	c := p.call("hello", 8, rev1("hello"))
	for _, host := range p.hosts {
		c.waitMore(100)
		p.killInstances("hello", host.name)
		eventually(t, "the instance is restarted", func() bool {
			n := 0
			for _, i := range p.status("hello").Instances {
				if i.State == "live" {
					n++
				}
			}
			return n == 2
		})

		c.waitMore(100)
	}
	c.finish()
}
