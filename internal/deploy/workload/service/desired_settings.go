package service

import "slices"

// Settings is the part of the desired state that can change without creating a new revision.
type Settings struct {
	Instances int      `json:"instances"`
	HostNames []string `json:"hostNames,omitempty"`
	Traffic   []Target `json:"traffic,omitempty"`
}

func (d Desired) settings() *Settings {
	return &Settings{Instances: d.Instances, HostNames: slices.Clone(d.HostNames), Traffic: slices.Clone(d.Traffic)}
}

// withSettings returns d with s applied. If s is nil, d is unchanged.
func (d Desired) withSettings(s *Settings) Desired {
	if s != nil {
		d.Instances, d.HostNames, d.Traffic = s.Instances, slices.Clone(s.HostNames), slices.Clone(s.Traffic)
	}
	return d
}

// rolloutPending reports whether d asks for a new revision to replace the latest deployed one.
func (d Desired) rolloutPending(c Catalog, revs []Revision) bool {
	latest, ok := findRevision(revs, c.Latest)
	return ok && (latest.Force != d.Force || !latest.Template.equal(d.Template))
}

// servingSettings returns the settings of the serving revision, or nil if there is none.
func (d Desired) servingSettings(c Catalog, revs []Revision) *Settings {
	switch _, serves := findRevision(revs, c.Latest); {
	case !serves:
		return nil
	case d.PreviousSettings != nil && d.rolloutPending(c, revs):
		return d.PreviousSettings
	}
	return d.settings()
}

// DesiredFor returns the desired state to use while latest is the latest revision. If a deploy has
// yet to replace that revision, the instance count, host names and traffic keep their old values.
func (s *Snapshot) DesiredFor(latest string) Desired {
	d := s.Desired.Value
	if r := s.Revision(latest); r.Exists() && !s.matchesDesired(r.Value) {
		return d.withSettings(d.PreviousSettings)
	}
	return d
}

// EffectiveDesired returns the desired state, without the Settings of a deploy yet to succeed.
func (s *Snapshot) EffectiveDesired() Desired { return s.DesiredFor(s.TargetLatest()) }
