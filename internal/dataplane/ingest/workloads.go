package ingest

import (
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
)

const (
	// maxWorkloads limits the workloads that are tracked for one stream.
	maxWorkloads = 256
	// workloadResetInterval is the minimum time between resets of a full set of workloads. A reset
	// admits new workloads, and the interval keeps a peer from evading the batch limit with new names.
	workloadResetInterval = 10 * time.Second
)

// SplitByWorkload returns a handler for a peer's stream that passes the peer's own batches, and those
// of each of its workloads, to separate handlers. Each therefore has its own batch limit.
//
// An agent's workload is the reporter "reporterID/WORKLOAD". The workloads of any other peer share
// reporterID. discard is called with the number of rows in a batch that reaches no handler.
func SplitByWorkload(
	reporterID string, peer authz.Caller,
	newHandler func(reporterID string, caller authz.Caller) func(*pb.ReportOutcomesRequest) bool,
	discard func(reason outcome.DiscardReason, rows int),
) func(*pb.ReportOutcomesRequest) bool {
	own := newHandler(reporterID, peer)
	workloads := map[string]func(*pb.ReportOutcomesRequest) bool{}
	lastReset := time.Now()
	return func(m *pb.ReportOutcomesRequest) bool {
		name, rows := m.GetWorkload(), len(m.GetRows())+len(m.GetLoads())
		if name == "" {
			return own(m)
		}
		if handle := workloads[name]; handle != nil {
			return handle(m)
		}
		if identity.CheckName(name) != nil {
			discard(outcome.NotAllowed, rows)
			return true
		}
		if len(workloads) == maxWorkloads {
			if time.Since(lastReset) < workloadResetInterval {
				discard(outcome.TooMany, rows)
				return true
			}
			clear(workloads)
			lastReset = time.Now()
		}
		id := reporterID
		if peer.Role == string(identity.Agent) {
			id += "/" + name
		}
		workloads[name] = newHandler(id, authz.Caller{Role: peer.Role, Name: peer.Name, Workload: name})
		return workloads[name](m)
	}
}
