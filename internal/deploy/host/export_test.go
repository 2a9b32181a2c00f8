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
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// Doors for tests that drive a host without a control plane.

func (h *Host) Assign(a service.Assignment) error { return h.supervisor.assign(a) }
func (h *Host) Stop(s service.Stop) error         { return h.supervisor.stop(s) }
func (h *Host) Reports() []*pb.InstanceReport     { return h.supervisor.fullReport().GetInstances() }

func (h *Host) TakeGateways(l *pb.GatewayList) error {
	return h.control.applyGateways(l)
}

// Obey obeys commands as those of one stream are, and gives what is said, in order.
func (h *Host) Obey(commands ...*pb.HostCommand) []*pb.AttachRequest {
	said := &hearer{}
	s := &session{client: h.control, ctx: h.ctx, cancel: func() {}, stream: said, queues: map[string][]*pb.HostCommand{}}
	for _, c := range commands {
		s.runQueue(queueKey(c), c)
	}
	return said.all
}

type hearer struct {
	controlStream
	all []*pb.AttachRequest
}

func (l *hearer) Send(m *pb.AttachRequest) error {
	l.all = append(l.all, m)
	return nil
}

func (h *Host) Held(instance string) int {
	n, _ := h.credits.Outstanding(instance)
	return n
}

// PortHeld reports whether the port is allocated and its reuse delay has not begun.
func (h *Host) PortHeld(port int) bool {
	var e struct {
		Holder string
		Until  time.Time
	}
	b, _ := os.ReadFile(filepath.Join(h.cfg.PortDir, strconv.Itoa(port)))
	return json.Unmarshal(b, &e) == nil && e.Holder != "" && e.Until.IsZero()
}

// OnDisk is what a host's folder records of its processes, oldest first.
func OnDisk(dir string) []instanceRecord {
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

// Carriers are the processes that carry an instance's identity, besides zombies.
func Carriers(instance string) []int {
	var out []int
	all, _ := process.Discover()
	for _, p := range all {
		if p.Env[process.EnvInstance] == instance {
			out = append(out, p.PID)
		}
	}
	return out
}

// Zombies are ended processes of this one that nobody waited for.
func Zombies(parent int) []int {
	var out []int
	all, _ := process.List()
	for _, p := range all {
		if p.State == 'Z' && p.Parent == parent {
			out = append(out, p.PID)
		}
	}
	return out
}

// Backoffs are the waits before the processes that follow upon those that were
// live for so long, one after the other, by the timing that a host has by default.
func Backoffs(liveFor ...time.Duration) []time.Duration {
	s, t := newSlot(slotRecord{}), Timing{}.withDefaults()
	var out []time.Duration
	for _, l := range liveFor {
		s.recordFailureLocked(l, t)
		out = append(out, s.backoff)
	}
	return out
}

// Refuses is why the host takes no more instances, as control is told.
func (h *Host) Refuses() string { return h.control.capacity().GetUnschedulableReason() }

func (h *Host) Marker() string { return h.launcher.marker }

func (h *Host) Running() bool {
	h.supervisor.mu.Lock()
	defer h.supervisor.mu.Unlock()
	return h.supervisor.running
}

// CarriedMarker is the host's identity in the environment of a process.
func CarriedMarker(pid int) string {
	all, _ := process.Discover()
	for _, p := range all {
		if p.PID == pid {
			return p.Env[process.EnvHost]
		}
	}
	return ""
}

// FullDisk has the host's records meet a disk that is full but for what the
// ballast gives up, until the returned function makes room. The host does not run yet.
func (h *Host) FullDisk() (makeRoom func()) {
	var room atomic.Bool
	freeSpace := h.dir.Ballast.FreeSpace
	h.dir.Ballast.FreeSpace = func(f *os.File) (int64, error) {
		if room.Load() {
			return freeSpace(f)
		}
		return 0, nil
	}
	h.dir.WriteFile = func(path string, b []byte) error {
		if st, err := os.Stat(h.dir.Path("ballast")); !room.Load() && err == nil && st.Size() >= 1<<20 {
			return &os.PathError{Op: "write", Path: path, Err: syscall.ENOSPC}
		}
		return fsutil.WriteFile(path, b)
	}
	return func() { room.Store(true) }
}

// Ballast is the room that the host has taken, in bytes.
func (h *Host) Ballast() int64 {
	st, err := os.Stat(h.dir.Path("ballast"))
	if err != nil {
		return 0
	}
	return st.Sys().(*syscall.Stat_t).Blocks * 512
}

// Remembers says that a process is known as a descendant of an instance.
func (h *Host) Remembers(instance string, pid int) bool {
	h.supervisor.mu.Lock()
	defer h.supervisor.mu.Unlock()
	in := h.supervisor.instances[instance]
	return in != nil && in.proc.Descendants()[pid] != 0
}

// Ended says that a process is at most a zombie.
func Ended(pid int) bool {
	p, err := process.Stat(pid)
	return err != nil || p.Exited()
}

// StartOf is when the process began, as the kernel counts; zero where there is none.
func StartOf(pid int) uint64 {
	p, _ := process.Stat(pid)
	return p.Start
}

func (h *Host) Logs(o *pb.LogRequest) ([]*pb.LogLine, error) {
	var sink logSink
	err := h.control.logs.Send(h.ctx, &sink, o)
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
