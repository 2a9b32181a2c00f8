package service

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Author records who changed a service's desired state, and when.
type Author struct {
	By     string
	At     time.Time
	Tenant string // the same as By if the user cannot deploy every service, and otherwise empty
	// Unprivileged is set if the user is not an administrator, and so must not get a host's own account.
	Unprivileged bool
}

// DeployEdit is a complete deploy request, already merged with the current settings.
type DeployEdit struct {
	Template workload.Template
	// At most one of Instances and Autoscaling is set. With neither, the service keeps its settings,
	// and a new service gets one instance.
	Instances           int
	Autoscaling         Autoscaling
	ZeroInstances       bool // applies Instances although it is zero
	HostNames           []string
	Labels, Annotations map[string]string
	Visibility          Visibility
	DependsOn           []string
	// NoTraffic keeps the traffic on the serving revisions, so the new revision gets 0%.
	NoTraffic bool
	// RunRelease runs the release command even if the new revision gets no traffic.
	RunRelease bool
	// SetSmokeTest says that the smoke test of Template, or its lack of one, is meant, and not merely inherited.
	SetSmokeTest bool
	// OwnSplit says that the caller then gives revisions their shares by name, with [Desired.WithTraffic].
	OwnSplit bool
	// Tag is an optional tag for the new revision.
	Tag string
	// Strategy replaces the service's strategy. StrategyOverride applies to this deploy only.
	Strategy, StrategyOverride Strategy
	// Force, if set to a new value, creates a revision even if the template is unchanged.
	Force string
	Author
}

// Deploy validates a deploy request and returns the resulting desired state. If current is nil or
// marked as deleted, it creates the named service.
func Deploy(current *Desired, name string, request DeployEdit, catalog Catalog, revs []Revision) (Desired, error) {
	blank := Desired{Service: name, Instances: 1}
	if current != nil {
		blank.Generation = current.Generation
	}
	next := blank.Next(ChangeDeploy, request.Author)
	var err error
	if current != nil {
		if err := current.CheckKind(request.Template.Kind, "deploy"); err != nil {
			return Desired{}, err
		}
		if !current.Deleted {
			current = new(current.WithRollbackPinMarked())
			if request.Force != "" || !request.Template.Equal(current.Template) || request.Tag != "" && request.Tag != current.DeployTag {
				current = new(current.withPinnedTag(request.Template, revs))
			}
			next = current.LastSuccessful(catalog, revs).Next(ChangeDeploy, request.Author)
			next.PreviousSettings = current.servingSettings(catalog, revs)
			if request.Template, err = request.bindAlias(next.Template, current.Template, revs); err != nil {
				return Desired{}, err
			}
		}
		next.RestartGeneration = current.RestartGeneration
	}
	next.settleSmokeTest(&request)
	if request.Template.Metadata.Name != next.Template.Metadata.Name {
		next.Traffic = pinAliases(next.Traffic, revs)
	}
	if next.IsPool() && (request.Force != "" || !request.Template.Equal(next.Template)) {
		next.Traffic = nil // a pool has no explicit pins
	}
	if request.Force != "" || !request.Template.Equal(next.Template) {
		next.CopyOf = 0
	}
	serving := next
	next.Template = request.Template.Clone()
	next.Labels, next.Annotations = request.Labels, request.Annotations
	next.ClusterLocal = request.Visibility.Hides(next.ClusterLocal)
	if err := next.applyScaling(request); err != nil {
		return Desired{}, err
	}
	next.startWithDeploy(catalog, revs)
	if request.Force != "" {
		next.Force = request.Force
	}
	next.RunRelease = request.RunRelease
	next.endTemporaryPins(request, catalog, revs)
	next.leaveRelease(current)
	next.LastChange().SameRelease = current != nil && !current.Deleted && current.requests(Revision{Force: next.Force, Template: next.Template})
	if next.HostNames, err = NormalizeHostNames(name, request.HostNames); err != nil {
		return Desired{}, err
	}
	if next.DependsOn, err = NormalizeDependencies(name, next.Template.Application, request.DependsOn); err != nil {
		return Desired{}, err
	}
	tagsPreview := request.NoTraffic && request.Tag != ""
	if next.PinnedTrafficText() != "" && !next.rolloutPending(catalog, revs) {
		request.NoTraffic = false // there is no new revision, and the latest one's share is already fixed
	}
	isPreview := tagsPreview || request.NoTraffic && !request.Template.Equal(serving.Template)
	if isPreview && catalog.Latest != "" {
		if err := checkPreview(serving, next); err != nil {
			return Desired{}, err
		}
	}
	if err := next.applyTrafficFlags(request, catalog); err != nil {
		return Desired{}, err
	}
	if err := next.applyStrategy(request, catalog, revs); err != nil {
		return Desired{}, err
	}
	return next, next.Validate()
}

// WithMTLS returns the next generation of d, which deploys the same release with mutual TLS. It fails if
// that would override an operator's decision, or interrupt the service.
func (d Desired) WithMTLS(c Catalog, revs []Revision) (Desired, error) {
	switch newest := newestRevision(revs, func(Revision) bool { return true }); {
	case d.PinnedTrafficText() != "":
		return d, naming.Invalidf("", "its traffic is pinned (%s)", d.PinnedTrafficText())
	case newest.Template.MTLS:
		return d, naming.Invalidf("", "%s has mTLS, but failed or was rolled back", newest.Name)
	case c.Latest == "" || d.rolloutPending(c, revs):
		return d, naming.Invalidf("", "its last deploy has not succeeded")
	case d.Paused || c.Rollout.SetsTraffic():
		return d, naming.Invalidf("", "its rollout is paused or unfinished")
	case d.Template.Exclusive():
		return d, naming.Invalidf("", "its exclusive handover would interrupt it")
	}
	t := d.Template.Clone()
	t.MTLS, t.Metadata.Name = true, "" // a name belongs to one revision
	return Deploy(&d, d.Service, DeployEdit{
		Template: t, HostNames: d.HostNames, Labels: d.Labels, Annotations: d.Annotations, Strategy: d.Strategy,
		DependsOn: d.DependsOn,
	}, c, revs)
}

// NormalizeHostNames returns the names in canonical form, sorted, without duplicates and without the
// service's default host name.
func NormalizeHostNames(service string, names []string) ([]string, error) {
	var out []string
	for _, h := range names {
		n, err := normalizeHostAndPath(service, h)
		if err != nil {
			return nil, err
		}
		if n != naming.LocalHost(service) {
			out = append(out, n)
		}
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

// normalizeHostAndPath is like [naming.NormalizeHostName], but a path may follow. It keeps its case, and loses
// a trailing slash.
func normalizeHostAndPath(service, name string) (string, error) {
	host, path := naming.CutPath(name)
	if strings.HasSuffix(host, ":") { // a URL, which the error should quote in full
		host = name
	}
	host, err := naming.NormalizeHostName(service, host)
	switch path = strings.TrimSuffix(path, "/"); {
	case err != nil || path == "":
		return host, err
	case len(path) > maxHostPath || strings.ContainsAny(path, "*%"): // escapes would give one path several names
		return "", naming.Invalidf("the path is a prefix, such as shop.example.com/api; for anything else, use an HTTPRoute",
			"the path of host name %.100q has a * or %%, or is longer than %d bytes", name, maxHostPath)
	}
	return host + path, CheckURLPath(path + "/")
}

const maxHostPath = 200

var (
	urlPath       = regexp.MustCompile(`^/([-A-Za-z0-9/._~!$&'()*+,;=:@]|%[0-9a-fA-F]{2})*$`)
	ambiguousPath = regexp.MustCompile(`(?i)//|%2f|/(\.|%2e){1,2}(/|$)`)
)

// CheckURLPath returns an error unless Gateway API allows path in a match.
func CheckURLPath(path string) error {
	if !urlPath.MatchString(path) {
		return naming.Invalidf("begin it with /, omit any query, and percent-encode other characters", "invalid path %.100q", path)
	} else if ambiguousPath.MatchString(path) {
		return naming.Invalidf("servers read these differently", "the path %.100q has //, %%2F or a dot segment", path)
	}
	return nil
}

// applyTrafficFlags applies e.NoTraffic and e.Tag to the traffic targets.
func (d *Desired) applyTrafficFlags(e DeployEdit, catalog Catalog) error {
	if e.NoTraffic && e.Template.Exclusive() {
		return naming.Invalidf("deploy without --no-traffic", "cannot deploy without traffic: an %s handover stops the serving revision%s",
			workload.HandoverExclusive, e.Template.ExclusiveCause())
	}
	if e.NoTraffic {
		if d.Traffic = temporarily(pinnedTargets(catalog), d.Traffic); len(d.Traffic) == 0 {
			return naming.Invalidf("deploy it without --no-traffic first", "cannot use --no-traffic: service %s has no serving revision yet", d.Service)
		}
	}
	if e.Tag != "" {
		d.tagLatest(e.Tag)
		d.DeployTag = e.Tag
		return naming.CheckTag(d.Service, e.Tag)
	}
	if e.NoTraffic {
		d.Traffic = append(d.Traffic, Target{})
	}
	return nil
}

// pinnedTargets returns the current traffic split and tags with every revision named explicitly, so
// that a new deploy does not move them. It returns nil if no revision has traffic.
func pinnedTargets(c Catalog) []Target {
	if Primary(c.Traffic) == "" {
		return nil
	}
	var out []Target
	for _, p := range c.Traffic {
		if p.Percent > 0 || p.Tag != "" {
			out = append(out, Target{Revision: p.Revision, Percent: p.Percent, Tag: p.Tag})
		}
	}
	return out
}

// withPinnedTag returns d with its DeployTag fixed to the revision that it was deployed with, before next replaces
// that. The tag keeps following if that revision is not serving, or cannot run beside next.
func (d Desired) withPinnedTag(next workload.Template, revs []Revision) Desired {
	r := newestDeployed(revs)
	if d.DeployTag == "" || !d.requests(r) || !r.CanShareTraffic(Revision{Service: d.Service, Template: next}) {
		return d
	}
	if slices.ContainsFunc(d.Traffic, func(t Target) bool { return t.Tag == d.DeployTag && t.Revision == "" }) {
		if list, err := newTrafficEditor(d, revs).editedTraffic(nil, map[string]string{d.DeployTag: r.Name}); err == nil {
			d.Traffic = list
		}
	}
	d.DeployTag = ""
	return d
}

// tagLatest moves the tag to the latest revision without changing its traffic share.
func (d *Desired) tagLatest(tag string) {
	targets, done := d.Traffic[:0:0], false
	for _, t := range targetsOrLatest(d.Traffic) {
		switch {
		case t.Revision == "" && !done:
			t.Tag, done = tag, true
		case t.Tag == tag:
			if t.Tag = ""; t.Percent == 0 {
				continue // the target existed only for this tag
			}
		}
		targets = append(targets, t)
	}
	if !done {
		targets = append(targets, Target{Tag: tag})
	}
	d.Traffic = targets
}

// Scale returns the next generation of d with a fixed count of n instances.
func (d Desired) Scale(n int, author Author) (Desired, error) {
	return d.withScaling(n, Autoscaling{}, author)
}

// Restart returns the next generation of d, in which every instance is replaced.
func (d Desired) Restart(author Author) Desired {
	next := d.Next(ChangeRestart, author)
	next.RestartGeneration = max(next.Generation, d.RestartGeneration+1) // never that of an aborted restart
	return next
}

// Delete returns the next generation of d, marked as deleted. Its settings remain for display.
func (d Desired) Delete(author Author) Desired {
	next := d.Next(ChangeDelete, author)
	next.Deleted = true
	return next
}

// Settings is the part of the desired state that can change without creating a new revision.
type Settings struct {
	Instances    int               `json:"instances"`
	Autoscaling  Autoscaling       `json:"autoscaling,omitzero"`
	HostNames    []string          `json:"hostNames,omitempty"`
	Traffic      []Target          `json:"traffic,omitempty"`
	Labels       map[string]string `json:"labels,omitempty"`
	Annotations  map[string]string `json:"annotations,omitempty"`
	ClusterLocal bool              `json:"clusterLocal,omitempty"`
}

func (d Desired) settings() *Settings {
	return &Settings{
		Instances: d.Instances, HostNames: slices.Clone(d.HostNames), Traffic: slices.Clone(d.Traffic),
		Labels: d.Labels, Annotations: d.Annotations, ClusterLocal: d.ClusterLocal, Autoscaling: d.Autoscaling,
	}
}

// withSettings returns d with s applied. If s is nil, d is unchanged.
func (d Desired) withSettings(s *Settings) Desired {
	if s != nil {
		d.Instances, d.HostNames, d.Traffic = s.Instances, slices.Clone(s.HostNames), slices.Clone(s.Traffic)
		d.Labels, d.Annotations, d.Autoscaling = s.Labels, s.Annotations, s.Autoscaling
		d.ClusterLocal = d.ClusterLocal || s.ClusterLocal // undoing a deploy never makes a service public
	}
	return d
}

// rolloutPending reports whether d asks for a new revision to replace the latest deployed one.
func (d Desired) rolloutPending(c Catalog, revs []Revision) bool {
	latest, ok := findRevision(revs, c.Latest)
	return ok && (latest.Force != d.Force || !latest.Template.Equal(d.Template))
}

// servingSettings returns the settings of the serving revision, or nil if there is none.
func (d Desired) servingSettings(c Catalog, revs []Revision) *Settings {
	switch _, serves := findRevision(revs, c.Latest); {
	case !serves:
		return nil
	case d.PreviousSettings != nil && d.rolloutPending(c, revs):
		return d.withSettings(d.PreviousSettings).settings()
	}
	return d.settings()
}

// DesiredFor returns the desired state as it applies to the named revision. While a deploy is
// pending, other revisions keep the previous instance count, host names and traffic split.
func (s *Snapshot) DesiredFor(revision string) Desired {
	d := s.Desired.Value
	if r := s.Revision(revision); r.Exists() && !s.MatchesDesired(r.Value) {
		return d.withSettings(d.PreviousSettings)
	}
	return d
}

// EffectiveDesired returns the desired state to enforce now. A deploy's changes to the instance
// count, host names and traffic take effect only once it succeeds.
func (s *Snapshot) EffectiveDesired() Desired { return s.DesiredFor(s.EffectiveLatestRevision()) }
