package host

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
)

// This file connects instances to the store that keeps their logs.

// minLogBytes is the least useful [LogConfig.MaxBytes].
const minLogBytes = 1 << 20

// LogConfig configures how a host keeps the output of its instances.
type LogConfig struct {
	// Retention and MaxBytes are as in [logs.Config].
	Retention time.Duration
	MaxBytes  int64
	// Collector, if set, receives every line.
	Collector logs.Collector
}

func (h *Host) openLogs() (*logs.Store, error) {
	store, err := logs.Open(logs.Config{Dir: h.dir.Root, Retention: h.cfg.Logs.Retention, MaxBytes: h.cfg.Logs.MaxBytes, Log: h.log})
	if err != nil {
		return nil, err
	}
	h.cfg.Metrics.MustRegister(telemetry.GaugeFunc(prometheus.GaugeOpts{
		Name: "fairlead_host_log_bytes", Help: "Disk space that the logs of instances take.", ConstLabels: prometheus.Labels{"host": h.cfg.Name},
	}, func() float64 { return float64(store.Bytes()) }))
	return store, nil
}

// keepLogs starts the store's background work.
func (h *Host) keepLogs() {
	store := h.launcher.logs
	h.workers.Go(func() { store.Maintain(h.ctx) })
	if h.launcher.pods != nil {
		h.workers.Go(func() { store.KeepMirrors(h.ctx) })
	}
	if collector := h.cfg.Logs.Collector; collector != nil {
		h.workers.Go(func() { store.Export(h.ctx, collector) })
	}
}

// attachLog makes the output of a launched or adopted instance readable. That of a user's command is not kept, nor
// that of an instance whose record, and so whose secrets, are unknown.
func (l *launcher) attachLog(inst *instance) {
	a := &inst.rec.Assignment
	if inst.rec.OneOff || a.Service == "" {
		return
	}
	inst.log = l.logs.Attach(logs.Instance{
		ID: inst.rec.ID, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, WorkloadUID: a.UserNumber.WorkloadUID,
		IsTask: a.RunsTasks(), Task: inst.rec.Task.Index, Attempt: inst.rec.Task.Attempt,
	}, logs.Source{File: inst.output, Token: inst.assignmentToken, Redact: inst.redactor.ForLogs(), Fetch: inst.site().logFetcher()})
}

// recordExitInLogLocked ends the log of an exited instance, with the reason unless it was stopped on purpose.
func (inst *instance) recordExitInLogLocked() {
	switch {
	case inst.rec.Assignment.RunsTasks(): // its worker judges the result
	case inst.stopping && inst.failedCheck == "":
		inst.endLog(false, "")
	default:
		inst.endLog(true, inst.redactor.Redact(inst.detail))
	}
}

func (inst *instance) endLog(failed bool, exit string) {
	if inst.log != nil {
		inst.log.End(failed, exit)
	}
}

// closeLog keeps what it can of an exited instance's output, and deletes the files that its shim wrote.
func (inst *instance) closeLog() error {
	if inst.log == nil {
		return inst.output.Remove()
	}
	return inst.log.Close()
}
