package api

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file compares the request for a preview with the live application.

func errNotIsolated(hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format, args...).WithReason(preview.ReasonNotIsolated)
}

// checkResources allows only the settings of the preview's own services.
func (c *previewClaim) checkResources() error {
	for _, r := range c.req.GetResources() {
		settings := r.GetService()
		if settings == nil || !slices.Contains(c.record.Workloads, r.GetName()) {
			return errNotIsolated("apply it without --preview", "it cannot have the resource %.80q", r.GetName())
		}
		if !proto.Equal(settings, preview.Settings(settings)) {
			return errNotIsolated("a preview has no exposure, aliases, sources or failover", "it cannot have these settings for %s", r.GetName())
		}
	}
	return nil
}

// checkSecretValues refuses a copy of a live secret that the request does not list. A pipeline usually has the live
// credentials in its environment, from which the same file would take them again.
func (c *previewClaim) checkSecretValues() error {
	live, hasGuessable, err := c.liveSecretValues()
	if err != nil {
		return err
	}
	own := workload.Template{Application: c.record.Name()}
	unlisted := map[string]string{} // by description
	for _, s := range c.req.GetSecrets() {
		for key, value := range s.GetValues() {
			switch {
			case own.HoldsMountedFiles(s.GetName()):
			case slices.Contains(c.req.GetPreview().GetSharedValues(), s.GetName()+"/"+key):
				live.Allow(string(value))
			case hasGuessable && preview.IsGuessable(s.GetName()+"_"+key, string(value)):
				return errNotIsolated(fmt.Sprintf("give the preview a value of %d characters or more, as from `openssl rand -hex 16`", preview.MinUnguessable),
					"%s is too short to be told from a live credential that you may not read", describeValue(s.GetName(), key))
			default:
				unlisted[describeValue(s.GetName(), key)] = string(value)
			}
		}
	}
	return cmp.Or(refuseCredentials(live, unlisted), refuseCredentials(live.Distinctive(), c.plainVariables()))
}

// describeValue names a secret's value in the terms of the file from which it came.
func describeValue(secret, key string) string {
	if position, isArgument := strings.CutPrefix(key, workload.ArgumentVariablePrefix); isArgument {
		return "a variable in argument " + position + " of the command of " + strings.TrimSuffix(secret, ".env")
	}
	return key + " in secret " + secret
}

// refuseCredentials returns an error if one of the described values has a live credential.
func refuseCredentials(live preview.Credentials, values map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if source, found := live.FindIn(values[name]); found {
			return errNotIsolated("give the preview another value, or list the variable or secret in x-fairlead.previews.secrets",
				"%s has a value of the live secret %s", name, source)
		}
	}
	return nil
}

// plainVariables returns the values of the request's variables that are not secrets, by description.
func (c *previewClaim) plainVariables() map[string]string {
	values := map[string]string{}
	add := func(workload string, t *pb.Template) {
		for name, value := range t.GetEnv() {
			values["the variable "+name+" of "+workload] = value
		}
	}
	for _, d := range c.req.GetDeploys() {
		add(d.GetService(), d.GetTemplate())
	}
	for _, j := range c.req.GetJobs() {
		add(j.GetJob(), j.GetSpec().GetTemplate())
	}
	return values
}

// liveSecretValues returns the values that the live application uses. hasGuessable is true if it leaves out a credential
// that the user may not read. Any short value of the preview's could then be that one.
func (c *previewClaim) liveSecretValues() (_ preview.Credentials, hasGuessable bool, _ error) {
	members, err := c.state.Application(c.ctx, c.record.Application)
	if err != nil {
		return nil, false, err
	}
	live, read := preview.Credentials{}, map[workload.SecretSelector]bool{}
	for _, m := range members {
		for _, selector := range m.Template.SecretSelectors() {
			if read[selector] {
				continue
			}
			read[selector] = true
			values, err := c.Secrets.Read(c.ctx, selector)
			if err != nil && !errors.Is(err, errcode.NotFound) {
				return nil, false, err
			}
			isHidden := c.user.check(c.ctx, rbac.ReadSecrets, selector.Name) != nil
			for key, value := range values {
				if isHidden {
					live.AddHidden(string(value))
					hasGuessable = hasGuessable || preview.IsGuessable(selector.Name+"_"+key, string(value))
				} else {
					live.Add(selector.Name, string(value))
				}
			}
		}
	}
	return live, hasGuessable, nil
}
