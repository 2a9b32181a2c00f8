package agent

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
)

// The states of a registration. It is pending until the control plane has answered, and while that is unreachable.
const stateRegistered, statePending, stateRefused, stateMaintenance = "registered", "pending", "refused", "maintenance"

// registrationStatus is an element of the response to GET /v1/registrations.
type registrationStatus struct {
	ID       string `json:"id"`
	Service  string `json:"service"`
	Address  string `json:"address,omitempty"`
	Workload string `json:"workload,omitempty"`
	Instance string `json:"instance,omitempty"`
	State    string `json:"state"`
	Reason   string `json:"reason,omitempty"`
	Error    string `json:"error,omitempty"`
	// Failing has the output of each critical check, by its ID.
	Failing map[string]string `json:"failing,omitempty"`
}

// status describes the file's registrations and those of the workloads that include selects. problems has
// the errors that concern no single registration.
func (r *Registrar) status(include func(workload string) bool) (out []registrationStatus, problems []string) {
	out, problems = []registrationStatus{}, []string{}
	if r == nil {
		return out, problems
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.Registrations {
		if e.Workload != "" && !include(e.Workload) {
			continue
		}
		s := registrationStatus{ID: e.ID, Service: e.Service, Workload: e.Workload, Instance: e.instance, State: statePending, Failing: map[string]string{}}
		if ip := cmp.Or(e.Address, r.Address); ip.IsValid() {
			s.Address = netip.AddrPortFrom(ip, e.Port).String()
		}
		if e.err != nil {
			s.Reason, s.Error = cmp.Or(errcode.ReasonOf(e.err), string(errcode.CodeOf(e.err))), describe(e.err)
		}
		switch {
		case e.inMaintenance():
			s.State = stateMaintenance
		case isRefusal(e.err):
			s.State = stateRefused
		case e.err == nil && e.instance != "":
			s.State = stateRegistered
		}
		for _, c := range e.Checks {
			if c.Status == critical && c.Type != checkMaintenance {
				s.Failing[c.ID] = c.output
			}
		}
		out = append(out, s)
	}
	for _, err := range []error{r.fileErr, r.saveErr} {
		if err != nil {
			problems = append(problems, describe(err))
		}
	}
	return out, problems
}

// registrations returns what a workload may know. Root and the agent's own user see everything.
func (a *Agent) registrations(workload string) ([]registrationStatus, []string) {
	administrator := slices.ContainsFunc([]uint32{0, uint32(os.Geteuid())}, func(uid uint32) bool {
		return workload == cmp.Or(a.cfg.Workloads[uid], fmt.Sprintf("uid-%d", uid))
	})
	return a.cfg.Registrar.status(func(owner string) bool { return administrator || owner == workload })
}

// registrationNotes describes the problems with registrations, for the agent's status.
func (a *Agent) registrationNotes(workload string) []string {
	all, notes := a.registrations(workload)
	for _, s := range all {
		if s.Error != "" {
			notes = append(notes, fmt.Sprintf("registration %s is %s: %s", s.ID, s.State, s.Error))
		}
	}
	return notes
}

func (a *Agent) getRegistrations(w http.ResponseWriter, r *http.Request) {
	all, problems := a.registrations(workloadFromContext(r.Context()))
	a.countRequest("Registrations", nil)
	writeJSON(w, map[string]any{"registrations": all, "problems": problems})
}

func writeJSON(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(value) // the client may have disconnected
}

func (r *Registrar) registerMetrics() {
	if r.cfg.Metrics == nil {
		return
	}
	everyone := func(string) bool { return true }
	count := func(opts prometheus.GaugeOpts, matches func(registrationStatus) bool) {
		r.cfg.Metrics.MustRegister(telemetry.GaugeFunc(opts, func() float64 {
			all, _ := r.status(everyone)
			return float64(len(all) - len(slices.DeleteFunc(all, matches)))
		}))
	}
	for _, state := range []string{stateRegistered, statePending, stateRefused, stateMaintenance} {
		count(prometheus.GaugeOpts{
			Name: "fairlead_agent_registrations", Help: "Local programs that the agent registers, by state.",
			ConstLabels: prometheus.Labels{"state": state},
		}, func(s registrationStatus) bool { return s.State == state })
	}
	count(prometheus.GaugeOpts{Name: "fairlead_agent_registrations_failing", Help: "Registered programs with a critical local check."},
		func(s registrationStatus) bool { return len(s.Failing) > 0 })
	r.cfg.Metrics.MustRegister(telemetry.GaugeFunc(prometheus.GaugeOpts{
		Name: "fairlead_agent_registration_problems", Help: "Positive while the --register file is invalid, or registrations cannot be saved.",
	}, func() float64 {
		_, problems := r.status(everyone)
		return float64(len(problems))
	}))
}
