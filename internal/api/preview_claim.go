package api

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// This file stages the record of a preview. A preview gets only names that nothing has, so that neither applying nor
// deleting it can touch anything else. The writer of desired state then holds each workload to the record.

// previewClaim is the work of adding what a request declares to the record of its preview.
type previewClaim struct {
	*batch
	req    *pb.ApplyResourcesRequest
	record preview.Record
	others []preview.Record
}

// claimPreview creates or renews the preview of a request. It must precede the request's other changes.
func (b *batch) claimPreview(req *pb.ApplyResourcesRequest) (preview.Record, error) {
	spec := req.GetPreview()
	if err := checkPreviewRequest(req); err != nil {
		return preview.Record{}, err
	}
	c := &previewClaim{batch: b, req: req, record: preview.Record{Application: spec.GetApplication(), Label: spec.GetLabel()}}
	describe := func(r *audit.Record) { r.Object = "preview/" + c.record.Name() }
	err := b.change("preview "+c.record.Name(), fairleadv1connect.ResourceServiceApplyResourcesProcedure, spec, describe, c.stage)
	return c.record, err
}

func previewTTL(spec *pb.PreviewSpec) time.Duration {
	if spec.GetTtl() == nil {
		return preview.DefaultTTL
	}
	return spec.GetTtl().AsDuration()
}

func checkPreviewRequest(req *pb.ApplyResourcesRequest) error {
	spec := req.GetPreview()
	name, ttl := preview.Name(spec.GetApplication(), spec.GetLabel()), previewTTL(spec)
	switch {
	case !naming.IsDNSLabel(spec.GetApplication()) || !naming.IsDNSLabel(spec.GetLabel()) || naming.CheckServiceName(name) != nil:
		return naming.Invalidf("use lower-case letters, digits and single dashes", "invalid preview name %.80q", name)
	case ttl < preview.MinTTL || ttl > preview.MaxTTL:
		return naming.Invalidf("use 1s to 90d", "a preview cannot last for %s", ttl)
	case req.GetSet() != preview.Set(name):
		return naming.Invalidf("omit --set", "the set of preview %s must be %s", name, preview.Set(name))
	case len(req.GetKeptSecrets()) > 0:
		return naming.Invalidf("list them as shared secrets", "a preview cannot declare secrets without their values")
	}
	return nil
}

func (c *previewClaim) stage() error {
	if err := c.user.checkPreview(c.record.Name()); err != nil {
		return err
	}
	version, err := c.load()
	if err != nil {
		return err
	}
	for _, step := range []func() error{c.claimObjects, c.claimHosts, c.checkResources, c.checkSecretValues, c.checkReach} {
		if err := step(); err != nil {
			return err
		}
	}
	r, spec := &c.record, c.req.GetPreview()
	r.By, r.Applied, r.SharedSecrets = authenticatedName(c.ctx), time.Now().UTC(), spec.GetSharedSecrets()
	r.Expires = r.Applied.Add(previewTTL(spec))
	return records.Save(c.ctx, c.Store, preview.Kind, r.Name(), version, *r)
}

// load reads the preview's record, and returns its version. If there is none, it checks that there may be one.
func (c *previewClaim) load() (uint64, error) {
	name := c.record.Name()
	stored, version, found, err := records.Get(c.ctx, c.Store, preview.Kind, name)
	all, listErr := records.List(c.ctx, c.Store, preview.Kind, "")
	if err := cmp.Or(err, listErr); err != nil {
		return 0, err
	}
	c.others = slices.DeleteFunc(all, func(r preview.Record) bool { return r.Name() == name })
	switch {
	case !found:
		return 0, c.checkNew()
	case stored.Application != c.record.Application:
		return 0, errTakenFromPreview("application", name)
	}
	c.record = stored
	return version, stored.CheckNotDeleting()
}

func (c *previewClaim) checkNew() error {
	siblings := slices.DeleteFunc(slices.Clone(c.others), func(r preview.Record) bool { return r.Application != c.record.Application })
	if len(siblings) >= preview.MaxPerApplication {
		return errcode.New(errcode.Exhausted, "delete some; see `fairlead get previews`",
			"application %s has %d previews, which is the limit", c.record.Application, len(siblings))
	}
	members, err := c.state.Application(c.ctx, c.record.Name())
	if err == nil && len(members) > 0 {
		return errTakenFromPreview("application", c.record.Name())
	}
	return err
}

func errTakenFromPreview(noun, name string) error {
	return errcode.New(errcode.Exists, "choose another name for the preview; nothing was changed",
		"the %s %s exists, and is not part of this preview", noun, name).WithReason(preview.ReasonNameTaken)
}

// claimObjects adds the request's workloads, volumes and secrets to the record.
func (c *previewClaim) claimObjects() error {
	var workloads, volumes, secrets []string
	add := func(name string, t *pb.Template) {
		workloads, volumes = append(workloads, name), append(volumes, templatepb.TemplateFromProto(t).VolumeNames()...)
	}
	for _, d := range c.req.GetDeploys() {
		add(d.GetService(), d.GetTemplate())
	}
	for _, j := range c.req.GetJobs() {
		add(j.GetJob(), j.GetSpec().GetTemplate())
	}
	for _, s := range c.req.GetSecrets() {
		secrets = append(secrets, s.GetName())
	}
	return cmp.Or(
		c.claim("workload", workloads, func(r *preview.Record) *[]string { return &r.Workloads }, c.workloadExists),
		c.claim("volume", volumes, func(r *preview.Record) *[]string { return &r.Volumes }, c.volumeExists),
		c.claim("secret", secrets, func(r *preview.Record) *[]string { return &r.Secrets }, c.secretExists),
	)
}

// claim adds names to one of the record's lists. It refuses a new one that exists, or that another preview has.
func (c *previewClaim) claim(noun string, names []string, list func(*preview.Record) *[]string, exists func(string) (bool, error)) error {
	own, prefix := list(&c.record), c.record.Name()+"-"
	for _, name := range names {
		if slices.Contains(*own, name) {
			continue
		}
		if !strings.HasPrefix(name, prefix) {
			return errNotIsolated("its names begin with "+prefix, "it cannot have the %s %.80q", noun, name)
		}
		taken, err := exists(name)
		if err != nil {
			return err
		}
		if taken || slices.ContainsFunc(c.others, func(r preview.Record) bool { return slices.Contains(*list(&r), name) }) {
			return errTakenFromPreview(noun, name)
		}
		*own = append(*own, name)
	}
	slices.Sort(*own)
	return nil
}

func (c *previewClaim) workloadExists(name string) (bool, error) {
	if err := naming.CheckServiceName(name); err != nil {
		return false, err
	}
	owner, err := ownership.Owner(c.ctx, c.Store, name)
	hasSettings, settingsErr := ownership.HasSettings(c.ctx, c.Store, name)
	return owner != "" || hasSettings, cmp.Or(err, settingsErr)
}

func (c *previewClaim) volumeExists(name string) (bool, error) {
	s, err := c.volumes.Load(c.ctx)
	if err != nil {
		return false, err
	}
	if err := s.CheckManaged(name); err != nil {
		return false, err
	}
	_, _, hasOwner, err := records.Get(c.ctx, c.Store, desired.KindVolumeOwner, name)
	hasData := !volume.IsNew(s.ClusterState, name) || len(volume.Copies(s.ClusterState, name, "")) > 0
	return hasOwner || hasData || s.IsMounted(name), err
}

func (c *previewClaim) secretExists(name string) (bool, error) {
	_, err := c.Secrets.Get(c.ctx, name)
	if errors.Is(err, errcode.NotFound) {
		return false, nil
	}
	return true, err
}

// claimHosts adds the request's host names to the record. They must not take any requests from others.
func (c *previewClaim) claimHosts() error {
	uses, err := c.user.hostUses(c.ctx)
	if err != nil {
		return err
	}
	for _, d := range c.req.GetDeploys() {
		for _, name := range d.GetHostNames() {
			host := preview.Host(name)
			if slices.Contains(c.record.Hosts, host) {
				continue
			}
			if err := c.checkNewHost(host, uses); err != nil {
				return err
			}
			c.record.Hosts = append(c.record.Hosts, host)
		}
	}
	slices.Sort(c.record.Hosts)
	return nil
}

func (c *previewClaim) checkNewHost(host string, uses []hostUse) error {
	domain := c.req.GetPreview().GetDomain()
	if !preview.IsHostName(host, c.record.Label, domain) {
		return errNotIsolated("its host names begin with "+c.record.Label, "it cannot have the host name %.80q", host)
	}
	watchHostName(c.ctx, host)
	for _, u := range uses {
		if u.host == host {
			return errTakenFromPreview("host name", host)
		}
		if u.matches(host) && domain == "" {
			return errNotIsolated("set x-fairlead.previews.domain to a domain that is meant for previews",
				"its host name %s would take requests from %s", host, u.host)
		}
	}
	return nil
}
