package host_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestBallast_AllowsRestartAndStopOnFullDisk(t *testing.T) {
	t.Parallel()
	h, err := host.New(config(filepath.Join(t.TempDir(), "host")))
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Health(); err != nil || h.Ballast() < 1<<20 {
		t.Fatalf("initial ballast = %d bytes, health = %v", h.Ballast(), err)
	}
	freeDisk := h.SimulateFullDisk()
	ctx, cancel := context.WithCancel(t.Context())
	r := &fixture{Host: h, cancel: cancel, done: make(chan error, 1)}
	go func() { r.done <- h.Run(ctx) }()
	t.Cleanup(func() { r.shutdown(t) })
	waitFor(t, "the host runs", h.Running)

	r.assign(t, hosttest.TemplateOf(hosttest.Serves))
	first := r.awaitLive(t)
	if err := syscall.Kill(int(first.GetPid()), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	r.await(t, "a new process", func(inst *pb.InstanceReport) bool {
		return inst.GetId() != first.GetId() && inst.GetState() == "live"
	})
	if err := h.Health(); !errors.Is(err, errcode.Exhausted) {
		t.Errorf("Health = %v, want Exhausted", err)
	}
	if reason := h.UnschedulableReason(); !strings.Contains(reason, "full") {
		t.Errorf("UnschedulableReason = %q, want a full disk", reason)
	}
	if err := r.Stop(workload.Stop{Slot: first.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	freeDisk()
	waitFor(t, "the ballast is restored", func() bool { return h.Health() == nil && h.Ballast() >= 1<<20 })
	if reason := h.UnschedulableReason(); reason != "" {
		t.Errorf("UnschedulableReason = %q after freeing space, want none", reason)
	}
}

func TestStop_OnReadOnlyDisk(t *testing.T) {
	t.Parallel()
	t.Run("serving", func(t *testing.T) { testStopOnFailingDisk(t, syscall.EROFS, false) })
	t.Run("during a handover", func(t *testing.T) { testStopOnFailingDisk(t, syscall.EROFS, true) })
}

func TestStop_OnFullDiskWithoutBallast(t *testing.T) { testStopOnFailingDisk(t, syscall.ENOSPC, false) }

func TestStop_OnFullDiskOutlastsTheHostProcess(t *testing.T) {
	t.Parallel()
	cfg := config(filepath.Join(t.TempDir(), "host"))
	cfg.KeepInstances = true
	h, err := host.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	var full atomic.Bool
	h.SimulateFailingDisk(&full, syscall.ENOSPC)
	ctx, cancel := context.WithCancel(t.Context())
	r := &fixture{Host: h, cancel: cancel, done: make(chan error, 1)}
	go func() { r.done <- h.Run(ctx) }()
	waitFor(t, "the host runs", h.Running)
	r.assign(t, hosttest.TemplateOf(hosttest.Serves))
	first := r.awaitLive(t)
	_ = syscall.Kill(int(first.GetPid()), syscall.SIGSTOP) // so that it outlives the host process
	full.Store(true)
	err = r.Stop(workload.Stop{Slot: first.GetSlot()})
	full.Store(false)
	r.shutdown(t)
	if _ = syscall.Kill(int(first.GetPid()), syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	r = startHostIn(t, cfg.Dir, nil)
	waitFor(t, "the slot is gone", func() bool {
		_, err := os.Stat(filepath.Join(cfg.Dir, "slots", first.GetSlot()+".json"))
		return os.IsNotExist(err) && len(r.Reports()) == 0
	})
}

func testStopOnFailingDisk(t *testing.T, cause syscall.Errno, handover bool) {
	h, err := host.New(config(filepath.Join(t.TempDir(), "host")))
	if err != nil {
		t.Fatal(err)
	}
	var readOnly atomic.Bool
	h.SimulateFailingDisk(&readOnly, cause)
	defer readOnly.Store(false)
	ctx, cancel := context.WithCancel(t.Context())
	r := &fixture{Host: h, cancel: cancel, done: make(chan error, 1)}
	go func() { r.done <- h.Run(ctx) }()
	t.Cleanup(func() { r.shutdown(t) })
	waitFor(t, "the host runs", h.Running)
	template := hosttest.TemplateOf(hosttest.Serves)
	template.Handover = workload.HandoverExclusive
	r.assign(t, template)
	stops := []workload.Stop{{Slot: r.awaitLive(t).GetSlot()}}
	if handover {
		next := assignment(hosttest.TemplateOf(hosttest.NeverListens))
		next.Slot, next.Revision, next.Template.ReadyTimeout = "hello-00002.0", "hello-00002", time.Hour
		next.Template.Handover, next.Replaces = workload.HandoverExclusive, []workload.Stop{{Slot: stops[0].Slot, Reason: workload.StopOnTrial}}
		if err := r.Assign(next); err != nil {
			t.Fatal(err)
		}
		stops = append(stops, workload.Stop{Slot: next.Slot})
	}
	readOnly.Store(true)
	for _, stop := range stops {
		if err := r.Stop(stop); err != nil {
			t.Fatal(err)
		}
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
}
