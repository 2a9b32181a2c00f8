package host

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Hooks for tests that drive a host without a control plane.

func (h *Host) Assign(a workload.Assignment) error { return h.supervisor.assign(a) }
func (h *Host) Stop(s workload.Stop) error         { return h.supervisor.stopSlot(s) }
func (h *Host) Reports() []*pb.InstanceReport {
	return h.supervisor.table.takeReport(true).GetInstances()
}

func (h *Host) Adopt() (cleanUp func(), err error) { return h.supervisor.adoptInstances(h.ctx, nil) }

func (h *Host) ApplyGateways(l *pb.GatewayList) error {
	h.control.credits.SetHasLeader(true) // only a leader sends a list
	return h.control.applyGateways(l)
}

// Execute runs the commands in one session and returns the messages that the host sends.
func (h *Host) Execute(commands ...*pb.HostCommand) []*pb.AttachRequest {
	sent := &recordingStream{}
	s := &session{client: h.control, ctx: h.ctx, cancel: func() {}, stream: sent}
	for _, c := range commands {
		s.runCommand(commandTarget(c), c)
	}
	return sent.all
}

type recordingStream struct {
	controlStream
	all []*pb.AttachRequest
}

func (l *recordingStream) Send(m *pb.AttachRequest) error {
	l.all = append(l.all, m)
	return nil
}

func (h *Host) OutstandingCredits(instance string) int {
	n, _ := h.credits.OutstandingCredits(instance)
	return n
}

// PortReserved reports whether the port is allocated and its reuse delay has not begun.
func (h *Host) PortReserved(port int) bool {
	var e struct {
		Holder string
		Until  time.Time
	}
	b, _ := os.ReadFile(filepath.Join(h.cfg.PortDir, strconv.Itoa(port)))
	return json.Unmarshal(b, &e) == nil && e.Holder != "" && e.Until.IsZero()
}

// InstanceRecords returns the records of launched instances in a state directory, oldest first.
func InstanceRecords(dir string) []instanceRecord {
	all, _, err := statedir.ReadAll[instanceRecord](&statedir.Dir{Root: dir, Log: slog.New(slog.DiscardHandler)}, dirInstances)
	if err != nil {
		return nil
	}
	var out []instanceRecord
	for _, r := range all {
		if r.Pid != 0 {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, func(a, b instanceRecord) int { return strings.Compare(a.ID, b.ID) })
	return out
}

// InstancePIDs returns the running processes that have the instance ID in their environment.
func InstancePIDs(instance string) []int {
	var out []int
	all, _ := process.List()
	for _, p := range all {
		if p.HasInstanceID(instance) {
			out = append(out, p.PID)
		}
	}
	return out
}

// WatchZombies returns a function that lists the unreaped children of this process. It omits those that
// exist already: a host that an earlier test has stopped no longer reaps its shims.
func WatchZombies() func() []int {
	earlier := shim.Children(os.Getpid())
	return func() (out []int) {
		all, _ := process.List()
		for _, p := range all {
			if p.State == 'Z' && p.Parent == os.Getpid() && !slices.Contains(earlier, p.PID) {
				out = append(out, p.PID)
			}
		}
		return out
	}
}

// Backoffs returns the default restart delays after consecutive exits with the given uptimes.
func Backoffs(liveFor ...time.Duration) []time.Duration {
	s, t := newSlot(slotRecord{}), Timing{}.withDefaults()
	var out []time.Duration
	for _, l := range liveFor {
		s.recordFailureLocked(&instance{}, l, t)
		out = append(out, s.backoff)
	}
	return out
}

func (h *Host) UnschedulableReason() string { return h.supervisor.capacity().GetUnschedulableReason() }

func (h *Host) Running() bool {
	return notify.IsClosed(h.supervisor.started)
}

// SimulateFullDisk makes record writes fail unless the ballast has been released, until the returned
// function is called. Call it before Run.
func (h *Host) SimulateFullDisk() (freeDisk func()) {
	var freed atomic.Bool
	freeSpace := h.dir.Ballast.FreeSpace
	h.dir.Ballast.FreeSpace = func(f *os.File) (int64, error) {
		if freed.Load() {
			return freeSpace(f)
		}
		return 0, nil
	}
	h.dir.WriteFile = func(path string, b []byte) error {
		if st, err := os.Stat(h.dir.Path("ballast")); !freed.Load() && err == nil && st.Size() >= 1<<20 {
			return &os.PathError{Op: "write", Path: path, Err: syscall.ENOSPC}
		}
		return fsutil.WriteFile(path, b)
	}
	return func() { freed.Store(true) }
}

// Ballast returns the disk space that the host has reserved, in bytes.
func (h *Host) Ballast() int64 {
	st, err := os.Stat(h.dir.Path("ballast"))
	if err != nil {
		return 0
	}
	return st.Sys().(*syscall.Stat_t).Blocks * 512
}

// Exited reports whether the process is a zombie or no longer exists.
func Exited(pid int) bool {
	p, err := process.Stat(pid)
	return err != nil || p.Exited()
}

func (h *Host) Logs(o *pb.LogRequest) ([]*pb.LogLine, error) {
	var sink logSink
	err := h.launcher.logs.Send(h.ctx, &sink, o)
	return sink.lines, cmp.Or(err, sink.err)
}

type logSink struct {
	pb.HostControlServiceClient
	grpc.ClientStream
	lines []*pb.LogLine
	err   error
}

func (s *logSink) SendLog(context.Context, ...grpc.CallOption) (pb.HostControlService_SendLogClient, error) {
	return s, nil
}

func (s *logSink) Send(m *pb.SendLogRequest) error {
	if s.lines = append(s.lines, m.GetLines()...); m.GetError() != "" {
		s.err = errors.New(m.GetError())
	}
	return nil
}

func (s *logSink) CloseAndRecv() (*pb.SendLogResponse, error) { return nil, nil }

// ShimOf returns the ID of the shim that supervises a main process.
func ShimOf(pid int) int {
	p, _ := process.Stat(pid)
	return p.Parent
}

// SimulateFailingDisk makes record writes fail with cause while failing is set. Call it before Run.
func (h *Host) SimulateFailingDisk(failing *atomic.Bool, cause syscall.Errno) {
	h.dir.WriteFile = func(path string, b []byte) error {
		if failing.Load() {
			return &os.PathError{Op: "write", Path: path, Err: cause}
		}
		return fsutil.WriteFile(path, b)
	}
}
