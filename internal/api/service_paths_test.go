package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	forOps       = `{"path": "/admin", "callers": ["service/ops", "namespace/ops"]}`
	withPassword = `{"path": "/admin", "protection": {"basicAuth": [{"user": "ann", "password": "pw123456"}]}}`
	withSSO      = `{"path": "/", "protection": {"forwardAuth": {"service": "sso"}}}`
	onAVM        = `"endpoints": [{"address": "192.0.2.1:80"}]`
)

func settingsOf(name string, fields ...string) string {
	return resources(fmt.Sprintf(`{"name": %q, "service": {%s}}`, name, strings.Join(fields, ", ")))
}

func pathList(entries ...string) string { return `"paths": [` + strings.Join(entries, ", ") + `]` }

func deploysWeb(generation int, fields string) string {
	return fmt.Sprintf(`"deploys": [{"service": "web", "expectedGeneration": %d, "template": {"command": ["app"], %s}}]`, generation, fields)
}

func (w resourceFixture) storedPaths(name string) rules.Paths {
	p, _, _, _ := records.Get(w.ctx, w.st, policy.Kind, name)
	return p.Paths
}

func (w resourceFixture) expectRefusal(reason string, fields ...string) {
	w.t.Helper()
	before := w.state()
	if _, err := w.apply(fields...); err == nil || errcode.ReasonOf(err) != reason {
		w.t.Errorf("%s: got %v, want a refusal for the reason %q", fields, err, reason)
	}
	if w.state() != before {
		w.t.Errorf("%s: the store has changed", fields)
	}
}

func TestPaths_BadInputChangesNothing(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploysWeb(0, `"mtls": true`), `"force": true`)
	for _, entries := range []string{
		`{"callers": ["service/a"]}`,
		`{"path": "admin", "callers": ["service/a"]}`,
		`{"path": "/a/../b", "callers": ["service/a"]}`,
		`{"path": "/a"}`,
		`{"path": "/a", "methods": ["get"], "callers": ["service/a"]}`,
		`{"path": "/a", "protection": {"allowFrom": ["office"]}}`,
		`{"path": "/a", "open": true}, {"path": "/%61/", "callers": ["service/a"]}`,
		`{"path": "/a", "methods": ["GET"], "open": true}, {"path": "/a", "methods": ["HEAD"], "callers": ["service/a"]}`,
		withPassword + `, {"path": "/admin", "methods": ["PUT"], "protection": {"basicAuth": [{"user": "ann", "password": "another"}]}}`,
	} {
		w.expectRefusal(reasonInvalidPath, settingsOf("web", pathList(entries)))
	}
	for _, caller := range []string{"ops", "namespace/*", "namespace/a.b", "default/nobody"} {
		w.expectRefusal("", settingsOf("web", pathList(`{"path": "/a", "callers": ["`+caller+`"]}`)))
	}
	w.expectRefusal(reasonServiceNotFound, settingsOf("web", pathList(withSSO)))
}

func TestPaths_AreRefusedWhereNothingCouldEnforceThem(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.expectRefusal(reasonPathsUnenforced, settingsOf("vm", onAVM, pathList(forOps)))
	w.expectRefusal(reasonPathsUnenforced, settingsOf("vm", onAVM, `"policy": {"protocol": "tcp"}`, pathList(withPassword)))
	w.mustApply(settingsOf("vm", onAVM, pathList(withPassword)))
	w.expectRefusal(reasonPathsUnenforced, deploysWeb(0, `"mtls": false`), settingsOf("web", pathList(forOps)))
	w.expectRefusal(reasonPathsUnenforced, deploysWeb(0, `"mtls": true, "protocol": "tcp"`), settingsOf("web", pathList(forOps)))
	w.mustApply(deploysWeb(0, `"mtls": true`), settingsOf("web", pathList(forOps)))
	w.expectRefusal(reasonPathsUnenforced, deploysWeb(1, `"mtls": false`))
	w.expectRefusal(reasonPathsUnenforced, deploysWeb(1, `"mtls": true, "protocol": "tcp"`))
	mixed := `"sources": [{"name": "a", "weight": 1, "deployed": {}}, {"name": "b", "weight": 0, "registered": {}}], "exposure": {}`
	w.expectRefusal(reasonPathsUnenforced, settingsOf("web", mixed, pathList(forOps)), `"force": true`)
}

func TestPaths_PasswordsAreHashedAndNeverShown(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(settingsOf("vm", onAVM, pathList(withPassword)))
	hash := w.storedPaths("vm")[0].Protection.Users["ann"]
	if dump := w.dumpStore(); !bcryptHash.MatchString(hash) || strings.Contains(dump, "pw123456") || strings.Count(dump, hash) != 1 {
		t.Errorf("the store must have one hash, in the policy:\n%s", dump)
	}
	if r, err := w.get("service/vm"); err != nil || strings.Contains(r.String(), hash) || !strings.Contains(r.String(), "(hidden)") {
		t.Errorf("got %v, %v", r, err)
	}
	for _, entry := range []string{withPassword, strings.Replace(withPassword, "pw123456", "(hidden)", 1)} {
		w.expectApply("Service/vm unchanged", settingsOf("vm", onAVM, pathList(entry)))
	}
}

func TestPaths_AuthenticationServiceDoesNotPassToANewOwner(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(settingsOf("sso", onAVM, `"exposure": {"clusterLocal": true}`), deploysWeb(0, `"mtls": false`), `"merge": true, "set": "sso"`)
	if _, err := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"web"}}).apply(settingsOf("web", pathList(withSSO))); errcode.CodeOf(err) != errcode.Forbidden {
		t.Errorf("a user who may not deploy sso got %v", err)
	}
	w.mustApply(settingsOf("web", pathList(withSSO)))
	prune := `"merge": true, "set": "sso", "prune": true, "keep": ["Workload/web"]`
	w.expectRefusal(reasonNamedByRoute, prune)
	w.mustApply(prune, `"force": true`)
	w.mustApply(settingsOf("sso", onAVM, `"exposure": {"clusterLocal": true}`))
	w.mustApply(settingsOf("web", `"policy": {"owner": "shop"}`), `"merge": true`)
	if got := w.storedPaths("web")[0].Protection.ForwardAuth; got == nil || got.Service != "" {
		t.Errorf("the path is authenticated by %+v, want by nobody", got)
	}
}

func TestPaths_ManifestDoesNotUndoACommand(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	const office, own = `{"path": "/office", "protection": {"allowFrom": ["10.0.0.0/8"]}}`, `"merge": true, "set": "own"`
	w.mustApply(settingsOf("vm", onAVM, pathList(office)), own)
	w.mustApply(settingsOf("vm", onAVM, pathList(office, withPassword)))
	w.expectRefusal(resource.ReasonRestrictionRemoved, settingsOf("vm", onAVM, pathList(office)), own)
	w.expectRefusal(resource.ReasonRestrictionRemoved, settingsOf("vm", onAVM), own)
	w.expectApply("Service/vm updated", settingsOf("vm", onAVM, pathList(office)), own, `"force": true`)
}
