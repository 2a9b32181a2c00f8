package cli

import (
	"errors"
	"slices"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// This file refuses changes that would replace, or be hidden by, something that their input does not mention.

// checkSecretEnv refuses a new --secret-env if a variable from an earlier deploy would hide one of its keys.
func (f environmentFlags) checkSecretEnv(c *invocation, cl *client, before, after *pb.Template) error {
	for _, ref := range after.GetSecrets() {
		isSame := func(r *pb.SecretRef) bool { return deliversVariables(r) && r.GetName() == ref.GetName() }
		if !deliversVariables(ref) || slices.ContainsFunc(before.GetSecrets(), isSame) || len(before.GetEnv()) == 0 {
			continue
		}
		resp, _ := cl.secrets.GetSecret(c.ctx, &pb.GetSecretRequest{Name: ref.GetName()}) // the deploy reports an error
		for _, key := range keysOfVersion(resp.GetSecret(), ref.GetVersion()) {
			value, hides := after.GetEnv()[key]
			if hides && value == before.GetEnv()[key] && !mentions(f.Env, key) {
				return errcode.New(errcode.Invalid, "add --env "+key+"- to use the secret's, or give the variable again with --env",
					"the variable %s from an earlier deploy would hide that key of secret %s", key, ref.GetName())
			}
		}
	}
	return nil
}

func deliversVariables(r *pb.SecretRef) bool { return r.GetAllKeys() && r.GetPath() == "" }

// keysOfVersion returns the keys of a version of s. Zero is the latest.
func keysOfVersion(s *pb.Secret, version int32) (keys []string) {
	for _, v := range s.GetVersions() {
		if version == 0 || v.GetVersion() == version {
			keys = v.GetKeys()
		}
	}
	return keys
}

// mentions reports whether edits of the forms NAME=VALUE and NAME- include one for name.
func mentions(edits []string, name string) bool {
	return slices.ContainsFunc(edits, func(e string) bool { return e == name+"-" || strings.HasPrefix(e, name+"=") })
}

// checkTakeover refuses a Compose file that would replace a workload that is in no application, or change a secret that
// a workload outside the file uses. Its names have the form APP-NAME, so its author may not know of those.
func (set manifestSet) checkTakeover(c *invocation, cl *client, preview *pb.ApplyResourcesResponse) error {
	const hint = "rename it in the file, choose another --app, or add --yes"
	deployed := map[string]*pb.Template{}
	for _, s := range set.services {
		if deployed[s.Name] = nil; !s.base.GetDeleted() {
			deployed[s.Name] = s.base.GetTemplate()
		}
	}
	for _, j := range set.jobs {
		deployed[j.request.GetJob()] = j.base.GetSpec().GetTemplate()
	}
	for name, t := range deployed {
		if t != nil && t.GetApplication() == "" {
			return errcode.New(errcode.Invalid, hint, "the file would replace %s, which is not part of its application", name)
		}
	}
	for _, r := range preview.GetResults() {
		if r.GetKind() != "Secret" || r.GetAction() != pb.ResourceResult_ACTION_UPDATED {
			continue
		}
		resp, err := cl.secrets.GetSecret(c.ctx, &pb.GetSecretRequest{Name: r.GetName()})
		if err = apiError(err); err != nil && !errors.Is(err, errcode.NotFound) {
			return err
		}
		for _, user := range resp.GetSecret().GetUsers() {
			if _, inFile := deployed[user.GetService()]; !inFile && user.GetActive() && !set.hasMember(c, cl, user.GetService()) {
				return errcode.New(errcode.Invalid, hint, "the file would change secret %s, which %s uses outside its application",
					r.GetName(), user.GetService())
			}
		}
	}
	return nil
}

// hasMember reports whether a deployed workload belongs to the set's application.
func (set manifestSet) hasMember(c *invocation, cl *client, workload string) bool {
	members, _ := c.members(cl, set.compose.Name) // after an error, it is safe to ask for --yes
	return slices.ContainsFunc(members, func(m member) bool { return m.name == workload })
}
