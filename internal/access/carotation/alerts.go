package carotation

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

const (
	caExpiryWarning = 90 * 24 * time.Hour
	// renewalWarning is the remaining validity at which a renewal is five days late.
	renewalWarning       = identity.DefaultLifetime / 2
	renewalCheckInterval = 5 * time.Minute
	// stuckDistributing and stuckReissuing are how long each phase may last without an alert.
	stuckDistributing = 10 * time.Minute
	stuckReissuing    = 24 * time.Hour
)

// Alerts reports a CA that expires soon, a rotation that is stuck, and roles that fail to renew.
func (m *Manager) Alerts() (out condition.Alerts) {
	roots := m.CA.Roots()
	if expires := roots.Trusted[0].NotAfter; time.Until(expires) < caExpiryWarning {
		out.Raise(condition.CAExpiring, "The CA expires at {expires}, and so does every certificate. Run `fairlead cluster ca rotate`.", expires)
	}
	if isStuck(roots) {
		out.Raise(condition.CARotationStuck, "The CA rotation has been in the phase {phase} since {since}, and the old root is still trusted. "+
			"Run `fairlead cluster ca status`.", roots.Phase(), roots.Since)
	}
	if renewals := m.renewalAlerts.Load(); renewals != nil {
		out = append(out, *renewals...)
	}
	return out
}

func isStuck(roots *identity.Roots) bool {
	elapsed := time.Since(roots.Since)
	return roots.Phase() == identity.Distributing && elapsed > stuckDistributing ||
		roots.Phase() == identity.Reissuing && elapsed > stuckReissuing
}

// checkRenewals updates the alert for roles whose renewal is overdue. It omits callers, which need not
// be running, and attested roles, whose pods come and go. The alert ends when the certificate expires.
func (m *Manager) checkRenewals(ctx context.Context) error {
	issued, err := m.activeIdentities(ctx)
	if err != nil {
		return err
	}
	var late []Dependent
	var expiries []time.Time
	for _, rec := range issued {
		if left := time.Until(rec.Expires); rec.Role != identity.Caller && rec.Owner == "" && left > 0 && left < renewalWarning {
			late, expiries = append(late, Dependent{Role: rec.Role, Name: rec.Name}), append(expiries, rec.Expires)
		}
	}
	var alerts condition.Alerts
	if len(late) > 0 {
		alerts.Raise(condition.IdentityNotRenewed, "The certificates of {identities} have not been renewed, and the first expires at {expires}. "+
			"Check their logs. If one no longer exists, run `fairlead identity revoke ROLE/NAME`.",
			summarize(late), slices.MinFunc(expiries, time.Time.Compare))
	}
	m.renewalAlerts.Store(&alerts)
	return nil
}

var (
	expiryDesc = enroll.ExpiryDesc("ca", "signing")
	phaseDesc  = prometheus.NewDesc("fairlead_ca_rotation_phase",
		"1 for the current phase of the CA: stable, distributing or reissuing.", []string{"phase"}, nil)
	stuckDesc = prometheus.NewDesc("fairlead_ca_rotation_stuck",
		"1 while a CA rotation has been distributing for 10 minutes or reissuing for a day.", nil, nil)
)

// Describe implements prometheus.Collector.
func (m *Manager) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(m, out) }

// Collect implements prometheus.Collector.
func (m *Manager) Collect(out chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, set bool, labels ...string) {
		value := 0.0
		if set {
			value = 1
		}
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	roots := m.CA.Roots()
	out <- prometheus.MustNewConstMetric(expiryDesc, prometheus.GaugeValue, float64(roots.Trusted[0].NotAfter.Unix()))
	for _, phase := range []identity.Phase{identity.Stable, identity.Distributing, identity.Reissuing} {
		gauge(phaseDesc, phase == roots.Phase(), string(phase))
	}
	gauge(stuckDesc, isStuck(roots))
}
