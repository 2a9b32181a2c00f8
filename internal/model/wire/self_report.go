package wire

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// SelfReportProto encodes a self-report. It returns nil for the zero report.
func SelfReportProto(w workload.SelfReport) *pb.SelfReport {
	if w.Equal(workload.SelfReport{}) {
		return nil
	}
	p := &pb.SelfReport{Unready: w.Unready, Draining: w.Draining}
	for _, d := range w.Dependencies {
		p.Dependencies = append(p.Dependencies, &pb.DependencyReport{Name: d.Name, Degraded: uint32(max(d.Degraded, 0)), Detail: d.Detail})
	}
	return p
}

// SelfReport decodes a self-report, dropping its dependencies if they are invalid. It returns the
// zero report for nil.
func SelfReport(p *pb.SelfReport) workload.SelfReport {
	w := workload.SelfReport{Unready: p.GetUnready(), Draining: p.GetDraining()}
	for _, d := range p.GetDependencies() {
		w.Dependencies = append(w.Dependencies, workload.DependencyReport{Name: d.GetName(), Degraded: int(min(d.GetDegraded(), 1<<20)), Detail: d.GetDetail()})
	}
	if w.Validate() != nil {
		w.Dependencies = nil
	}
	return w
}
