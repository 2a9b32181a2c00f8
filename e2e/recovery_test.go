//go:build slow

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

// grace exceeds the garbage collector's grace period.
const grace = 12 * time.Second

func TestRecovery_RoutesAndCatalogStayConsistent(t *testing.T) {
	t.Parallel()
	shared, f := newFaultyCluster(t)
	shared.deploy("teardown")
	padHistory(shared, "teardown", 490)
	for name, scenario := range map[string]func(t *testing.T, p *cluster, f *faults, name string){
		"own":       failsOnce("StepDone deploy finalize"),
		"shared":    failsOnce("StepDone deploy finalize", "--request-group", "workers"),
		"exclusive": handoverContinues("StepDone deploy finalize"),
		"half-done": handoverContinues("StepDone deploy ready"),
		"back-off":  rollbackDuringBackoff,
		"record":    rollbackRecordFails,
		"committed": publishFailsAfterCommit,
		"recreate":  deleteAndRecreate,
		"teardown":  writeDuringTeardown,
		"pending":   failedReleaseWaitsForRetry,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := shared.withT(t)
			scenario(t, p, f, name)
			p.assertNoRepairs(name)
		})
	}
}

// failsOnce returns a scenario in which the second deploy fails to record a step, after publishing
// the new revision. The deploy is undone, and its retry finishes the same revision.
func failsOnce(record string, flags ...string) func(t *testing.T, p *cluster, f *faults, name string) {
	return func(t *testing.T, p *cluster, f *faults, name string) {
		p.deploy(name, flags...)
		c := p.call(name, 2, rev1(name))
		c.waitMore(50)
		fault := f.injectOnce(t, crashpoints.ErrorBefore, "event "+name+".", record)
		c.expect(rev1(name), rev2(name))
		p.mustFail("injected failure", p.deployArgs(name, append(flags, "--env", "A=b")...)...)
		fault.waitHits(1)
		p.assertServing(name, rev1(name))
		c.expect(rev1(name))
		for _, r := range p.status(name).Revisions {
			if r.Name == rev2(name) && r.State == "active" {
				t.Errorf("failed revision %s is marked as serving", r.Name)
			}
		}
		p.assertStable(name, rev1(name), grace)
		c.expect(rev1(name), rev2(name))
		p.waitServing(name, rev2(name))
		c.expect(rev2(name))
		c.waitMore(50)
		p.assertDeployed(name, 2, 2)
		c.finish()
	}
}

// handoverContinues returns a scenario in which an exclusive deploy fails to record a step, after stopping the old
// revision. It repeats the step, because an undo would interrupt the service again.
func handoverContinues(record string) func(t *testing.T, p *cluster, f *faults, name string) {
	return func(t *testing.T, p *cluster, f *faults, name string) {
		p.deploy(name, "--handover", "exclusive")
		c := p.call(name, 2, rev1(name))
		c.waitMore(50)
		fault := f.injectOnce(t, crashpoints.ErrorBefore, "event "+name+".", record)
		c.expect(rev1(name), rev2(name))
		p.deploy(name, "--handover", "exclusive", "--env", "A=b")
		fault.waitHits(1)
		c.expect(rev2(name))
		c.waitMore(50)
		p.assertDeployed(name, 1, 2)
		c.finish()
		if got := c.order(); !slices.Equal(got, []string{rev1(name), rev2(name)}) {
			t.Errorf("two revisions ran concurrently: execution order %v", got)
		}
	}
}

// deployTwice deploys two revisions, leaving the second serving and the first warm.
func deployTwice(p *cluster, name string) *caller {
	p.deploy(name)
	c := p.call(name, 2, rev1(name))
	c.waitMore(20)
	c.expect(rev1(name), rev2(name))
	p.deploy(name, "--env", "A=b")
	p.waitServing(name, rev2(name))
	c.expect(rev2(name))
	return c
}

// rollbackDuringBackoff checks that the pending retry of a failed deploy does not undo a rollback.
func rollbackDuringBackoff(t *testing.T, p *cluster, f *faults, name string) {
	c := deployTwice(p, name)
	f.injectOnce(t, crashpoints.ErrorBefore, "event "+name+".", "StepDone deploy finalize")
	c.expect(rev2(name), rev3(name))
	p.mustFail("injected failure", p.deployArgs(name, "--env", "A=c")...)
	p.assertServing(name, rev2(name))
	c.expect(rev1(name), rev2(name))
	p.must("rollback", name, "--to", rev1(name))
	p.waitServing(name, rev1(name))
	c.expect(rev1(name))
	p.assertStable(name, rev1(name), 40*time.Second)
	if n := len(p.status(name).Revisions); n != 3 {
		t.Errorf("%d revisions, want 3", n)
	}
	c.finish()
}

// rollbackRecordFails checks that a published rollback is undone if it cannot be recorded, and that
// the serving revision is not collected.
func rollbackRecordFails(t *testing.T, p *cluster, f *faults, name string) {
	c := deployTwice(p, name)
	fault := f.injectOnce(t, crashpoints.ErrorBefore, "event "+name+".", "StepDone traffic record")
	c.expect(rev1(name), rev2(name))
	p.mustFail("injected failure", "rollback", name)
	fault.waitHits(1)
	p.assertServing(name, rev2(name))
	c.expect(rev2(name))
	p.assertStable(name, rev2(name), grace)
	c.waitMore(50)
	c.expect(rev1(name), rev2(name))
	p.waitServing(name, rev1(name))
	c.finish()
}

// publishFailsAfterCommit checks that a deploy and a rollback continue when publishing routes commits
// but returns an error.
func publishFailsAfterCommit(t *testing.T, p *cluster, f *faults, name string) {
	p.deploy(name)
	c := p.call(name, 2, rev1(name))
	c.waitMore(20)
	for _, x := range []struct {
		to   string
		args []string
	}{
		{rev2(name), p.deployArgs(name, "--env", "A=b")},
		{rev1(name), []string{"rollback", name}},
	} {
		fault := f.injectOnce(t, crashpoints.ErrorAfter, "event "+name+".", "RoutesPublished")
		c.expect(rev1(name), rev2(name))
		p.must(x.args...)
		fault.waitHits(1)
		p.waitServing(name, x.to)
		c.expect(x.to)
		p.assertStable(name, x.to, grace)
	}
	if n := len(p.status(name).Revisions); n != 2 {
		t.Errorf("%d revisions, want 2", n)
	}
	c.finish()
}

// deleteAndRecreate checks that a recreated service runs every step and reuses revision names.
func deleteAndRecreate(t *testing.T, p *cluster, _ *faults, name string) {
	for range 2 {
		out := p.must(p.deployArgs(name)...).stdout
		for _, step := range []string{"queue", "install", "instances", "ready", "routes", "finalize"} {
			if !strings.Contains(out, step+" ") {
				t.Errorf("step %s was not run:\n%s", step, out)
			}
		}
		p.waitServing(name, rev1(name))
		c := p.call(name, 2, rev1(name))
		c.waitMore(50)
		c.finish()
		p.must("delete", name)
		if code, _, _ := p.get(name, "/"); code != 404 {
			t.Errorf("status code after deletion = %d, want 404", code)
		}
	}
	p.deploy(name)
}

// padHistory stops the control plane, adds n events to the service and restarts it.
func padHistory(p *cluster, name string, n int) {
	p.t.Helper()
	p.control.kill()
	var a store.Transaction
	a.ID = ulid.Make().String()
	for i := range n {
		key := store.Key{Kind: alert.KindEvent.Name, Name: name + "." + ulid.Make().String()}
		a.Writes = append(a.Writes, store.Write{Key: key, Body: fmt.Appendf(nil, `{"service":%q,"kind":"step","text":"event %d"}`, name, i)})
	}
	p.editStore(func(s store.Store) error {
		_, err := s.Apply(context.Background(), a)
		return err
	})
	p.control.start()
}

// writeDuringTeardown checks that a deploy survives a deletion that is still erasing events.
func writeDuringTeardown(t *testing.T, p *cluster, f *faults, name string) {
	slow := f.set(t, crashpoints.Rule{Fault: crashpoints.Late, Delay: 4 * time.Second, Always: true, Call: []string{"-event " + name + "."}})
	deletion := p.start("delete", name)
	slow.waitHits(2) // events are being deleted
	created := p.start(p.deployArgs(name)...)
	eventually(t, "the write is acknowledged", func() bool {
		r := p.run("status", name, "-o", "json")
		return r.code == 0 && !strings.Contains(r.stdout, `"deleting": true`)
	})

	if slow.hits() >= 6 {
		t.Fatalf("the teardown finished before the write, in %d batches", slow.hits())
	}
	slow.remove()
	if err := created.wait(); err != nil {
		t.Errorf("deploy failed: %v\n%s", err, created.out)
	}
	if err := deletion.wait(); err == nil || !strings.Contains(deletion.out.String(), "superseded by generation 3") {
		t.Errorf("delete returned %v, want it to be superseded\n%s", err, deletion.out)
	}
	p.waitServing(name, rev1(name))
	c := p.call(name, 2, rev1(name))
	c.waitMore(50)
	p.assertStable(name, rev1(name), grace)
	c.finish()
}

// A failed release stays failed until it is retried, which creates a new revision.
func failedReleaseWaitsForRetry(t *testing.T, p *cluster, _ *faults, name string) {
	p.deploy(name)
	c := p.call(name, 2, rev1(name))
	c.waitMore(20)
	missing := filepath.Join(p.ledger(name), "needed")
	args := append(p.deployArgs(name, "--ready-timeout", "5s"), "-require-file", missing)
	p.mustFail("exit status 8", args...)
	failed := time.Now()
	p.assertStable(name, rev1(name), grace)
	s := p.status(name)
	if len(s.Revisions) != 2 || s.Deployment.State != "failed" || s.Deployment.Revision != rev2(name) {
		t.Errorf("%s after the failure, want the deploy still failed: %+v %+v", time.Since(failed), s.Deployment, s.Revisions)
	}
	if err := os.WriteFile(missing, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	retried := name + "-00003"
	c.expect(rev1(name), retried)
	p.must("retry", name)
	p.waitServing(name, retried)
	c.expect(retried)
	c.waitMore(20)
	p.assertDeployed(name, 1, 3)
	c.finish()
}
