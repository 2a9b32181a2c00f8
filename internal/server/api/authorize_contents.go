package api

import (
	"context"
	"fmt"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
	"github.com/fairlead-platform/fairlead/internal/platform/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// checkContents authorizes the parts of a request that reach beyond the object that it names.
func (p *permissions) checkContents(ctx context.Context, request any) error {
	switch m := request.(type) {
	case *fairleadv1.DeployRequest:
		return p.checkTemplate(ctx, m.GetTemplate(), func() (service.Template, error) {
			d, _, _, err := records.Get[service.Desired](ctx, p.store, service.KindDesired, m.GetService())
			if d.Deleted || d.Generation < m.GetExpectedGeneration() {
				return service.Template{}, err
			}
			return d.Template, err
		})
	case *fairleadv1.DeployJobRequest:
		return p.checkTemplate(ctx, m.GetSpec().GetTemplate(), func() (service.Template, error) {
			j, _, _, err := records.Get[job.Job](ctx, p.store, job.KindJob, m.GetJob())
			if j.Generation < m.GetExpectedGeneration() {
				return service.Template{}, err
			}
			return j.Spec.Template, err
		})
	case *fairleadv1.RunJobRequest:
		if len(m.GetEnv()) == 0 {
			return nil
		}
		// Variables such as LD_PRELOAD choose the code that a program runs.
		j, _, _, err := records.Get[job.Job](ctx, p.store, job.KindJob, m.GetJob())
		if err != nil {
			return err
		}
		return p.checkAccount(j.Spec.Template)
	case *fairleadv1.SetPolicyRequest:
		owner := m.GetPolicy().GetOwner()
		if !p.grants.Allow(rbac.DeployServices, rbac.Object{Name: m.GetService(), Owner: owner}) {
			err := p.denied(rbac.DeployServices, fmt.Sprintf("for the owner %q", owner))
			err.Hint = "keep the current owner in the policy, or ask an administrator to change it"
			return err
		}
	}
	return nil
}

// checkTemplate authorizes what a workload would have access to. The caller needs no permission for
// the secrets, volumes and queue of the template that the request replaces, which loadCurrent returns.
// That lets an administrator share a secret with another team's service.
func (p *permissions) checkTemplate(ctx context.Context, m *fairleadv1.Template, loadCurrent func() (service.Template, error)) error {
	t := servicepb.TemplateFromProto(m)
	if err := p.checkAccount(t); err != nil {
		return err
	}
	for _, ref := range referencesOf(t) {
		denial := p.check(ctx, ref.permission, ref.name)
		if denial == nil {
			continue
		}
		if current, err := loadCurrent(); err != nil {
			return err
		} else if !slices.Contains(referencesOf(current), ref) {
			return fmt.Errorf("cannot use %s %s: %w", ref.kind, ref.name, denial)
		}
	}
	return nil
}

// checkAccount requires RunAsRoot for a process that runs under a chosen account. Only the host knows
// what that account can do, so every account is treated like root.
func (p *permissions) checkAccount(t service.Template) error {
	if t.IsContainer() || t.User == "" || p.grants.AllowAny(rbac.RunAsRoot) {
		return nil
	}
	err := p.denied(rbac.RunAsRoot, "to run a process as the user "+t.User)
	err.Hint = "let the host choose the user with --user '', or ask an administrator to make this change"
	return err
}

// reference is an object to which a template gives its instances access.
type reference struct {
	kind, name string
	permission rbac.Permission
	part       any // the selected part of the object; must be comparable
}

func referencesOf(t service.Template) []reference {
	var refs []reference
	for _, s := range t.Secrets {
		refs = append(refs, reference{"secret", s.Name, rbac.ReadSecrets, service.SecretRef{Key: s.Key, AllKeys: s.AllKeys, Version: s.Version}})
	}
	if name := t.Container.PullSecret; name != "" {
		refs = append(refs, reference{"pull secret", name, rbac.ReadSecrets, nil})
	}
	for _, v := range t.Container.Volumes {
		refs = append(refs, reference{"volume", v.Name, rbac.DeployServices, v.Source()})
	}
	if t.Queue != "" {
		refs = append(refs, reference{"queue", t.Queue, rbac.WriteQueues, nil})
	}
	return refs
}
