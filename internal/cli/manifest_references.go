package cli

import (
	"cmp"
	"fmt"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// checkReferences warns about each secret and revision that the services need and that does not exist,
// and reports whether all do. It returns an error if the set would replace another namespace's secret.
func (set manifestSet) checkReferences(c *invocation, cl *client) (complete bool, _ error) {
	resp, err := cl.secrets.ListSecrets(c.ctx, &fairleadv1.ListSecretsRequest{})
	if err != nil {
		return false, apiError(err)
	}
	stored := map[string]*fairleadv1.Secret{}
	for _, s := range resp.GetSecrets() {
		name := s.GetName()
		if err := service.CheckSecretNamespace(name, s.GetNamespace(), set.secrets[name].Namespace); err != nil {
			return false, err
		}
		stored[name] = s
	}
	complete = true
	for _, s := range set.programs() {
		warn := func(format string, args ...any) {
			fmt.Fprintln(c.env.Stderr, "warning:", s.Name, sanitize(fmt.Sprintf(format, args...)))
		}
		for _, ref := range s.secretRefs() {
			if stored[ref.Name] == nil && isHiddenSecret(c, cl, ref.Name) {
				continue // the server decides whether the service may use it
			}
			namespace := cmp.Or(set.secrets[ref.Name].Namespace, stored[ref.Name].GetNamespace(), service.DefaultNamespace)
			if namespace != service.DefaultNamespace && namespace != s.Namespace() {
				warn("uses secret %s of another namespace, %s", ref.Name, namespace)
			}
			if part := missingPart(ref, stored[ref.Name], set.secrets[ref.Name].Values); part != "" && !ref.Optional {
				if slices.Contains(set.keptSecrets, ref.Name) {
					warn("needs %s; set the variables that the secret's manifest names", part)
				} else {
					warn("needs %s; create it first with `fairlead secret set`", part)
				}
				complete = false
			}
		}
		missing, err := s.missingRevisions(c, cl)
		if err != nil {
			return false, err
		}
		for _, name := range missing {
			warn("has no revision %q; deploy it first, or remove it from spec.traffic", name)
			complete = false
		}
	}
	return complete, nil
}

// isHiddenSecret reports whether the user lacks the permission to know if a secret exists.
func isHiddenSecret(c *invocation, cl *client, name string) bool {
	_, err := cl.secrets.GetSecret(c.ctx, &fairleadv1.GetSecretRequest{Name: name})
	return errcode.HasReason(apiError(err), errcode.ReasonPermissionDenied)
}

// secretRefs returns the service's references to secrets, including its pull secret.
func (s *manifestService) secretRefs() []workload.SecretRef {
	t := s.Template(s.digest)
	refs := t.AllSecrets()
	for _, name := range t.PullSecrets() {
		refs = append(refs, workload.SecretRef{Name: name})
	}
	return refs
}

// missingPart describes what ref selects but a secret would lack once added is set, or returns "".
// stored and added may be nil.
func missingPart(ref workload.SecretRef, stored *fairleadv1.Secret, added workload.SecretValues) string {
	var keys []string
	for _, v := range stored.GetVersions() {
		if ref.Version == 0 || ref.Version == int(v.GetVersion()) {
			keys = v.GetKeys()
		}
	}
	if added != nil && (ref.Version == 0 || keys == nil) { // the new version's number is not known yet
		keys = added.Keys()
	}
	switch {
	case keys == nil && stored == nil:
		return "secret " + ref.Name
	case keys == nil:
		return fmt.Sprintf("version %d of secret %s", ref.Version, ref.Name)
	case ref.Key != "" && !slices.Contains(keys, ref.Key):
		return fmt.Sprintf("key %s of secret %s", ref.Key, ref.Name)
	}
	return ""
}

// missingRevisions returns the revisions that spec.traffic needs, and that neither exist nor are the manifest's own.
func (s *manifestService) missingRevisions(c *invocation, cl *client) (names []string, _ error) {
	own := []string{"", service.LatestRevision, s.request.GetTemplate().GetMetadata().GetName()}
	for _, t := range s.Traffic {
		if (t.Percent > 0 || t.Tag != "") && !slices.Contains(own, t.Revision) {
			names = append(names, t.Revision)
		}
	}
	if len(names) == 0 || s.base == nil {
		return names, nil
	}
	resp, err := cl.ListRevisions(c.ctx, &fairleadv1.ListRevisionsRequest{Service: s.Name})
	for _, r := range resp.GetRevisions() {
		names = slices.DeleteFunc(names, func(name string) bool { return name == r.GetName() || name == r.GetAlias() })
	}
	return names, apiError(err)
}
