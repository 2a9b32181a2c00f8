package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/compose"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
)

// composeFlags select a Compose project, as those of `docker compose` do.
type composeFlags struct {
	App     string   `placeholder:"NAME" help:"Name of a Compose file's application. Default: $$FAIRLEAD_APP, then Compose's project name."`
	Profile []string `placeholder:"NAME" help:"Also deploy the Compose services that have this profile. May be repeated."`
	EnvFile []string `sep:"none" placeholder:"FILE" help:"Read a Compose file's variables from this file instead of .env. May be repeated."`
	Preview *string  `placeholder:"NAME" help:"Select a temporary copy of a Compose file's application, with its own data and host names. NAME can be any branch's."`
}

// translateCompose translates the files that f has read and prints their problems. It returns nil if they are
// manifests.
func (f fileFlags) translateCompose(c *invocation, names []string, texts [][]byte) (*compose.Application, error) {
	isUnreadable := func(text []byte) bool {
		_, err := userfile.YAML("", text)
		return err != nil
	}
	if err := checkPreviewFlag(f.Preview); err != nil {
		return nil, err
	}
	needsCompose := len(f.Files) > 1 || f.App != "" || len(f.Profile)+len(f.EnvFile) > 0
	switch i := slices.IndexFunc(texts, compose.IsCompose); {
	case i < 0 && f.Preview != nil:
		return nil, errcode.New(errcode.Invalid, "to try a revision of one service, use `fairlead deploy --no-traffic --tag`",
			"--preview needs a valid Compose file, which %s is not", fileLabel(f.Files[0]))
	case i < 0 && needsCompose && !slices.ContainsFunc(texts, isUnreadable): // the parser of manifests reports those
		return nil, errcode.New(errcode.Invalid, "to apply several manifests, put them in a directory",
			"--app, --profile, --env-file and a second --file need a Compose file")
	case i < 0:
		return nil, nil
	case i > 0 || names[0] != f.Files[0]:
		return nil, errcode.New(errcode.Invalid, "apply it by itself, with -f "+names[i], "%s is a Compose file, not a manifest", names[i])
	}
	var files []compose.File
	for i, name := range names {
		files = append(files, compose.File{Name: name, Text: texts[i]})
	}
	app, problems := compose.Translate(c.ctx, files, compose.Options{
		Application: cmp.Or(f.App, c.env.Getenv("FAIRLEAD_APP")), Profiles: f.Profile, EnvFiles: f.EnvFile, Environ: os.Environ(),
		Preview: *cmp.Or(f.Preview, new("")),
	})
	for _, p := range problems {
		fmt.Fprintln(c.env.Stderr, sanitize(p.Describe(fileLabel(names[0]))))
	}
	if app == nil {
		return nil, errcode.New(errcode.Invalid, "see docs/reference/import.md", "%s has errors; nothing was changed", fileLabel(names[0]))
	}
	return app, nil
}

// keepSettings gives a workload from a Compose file the deployed settings that the file cannot know.
func (set *manifestSet) keepSettings(c *invocation, cl *client, s *manifest.Service, deployed *fairleadv1.Service) error {
	if set.compose == nil {
		s.KeepMTLS(deployed)
		return nil
	}
	if set.compose.FitPorts(s, templatepb.TemplateFromProto(liveTemplate(deployed))) {
		set.resources = slices.DeleteFunc(set.resources, func(r *fairleadv1.Resource) bool { return r.GetName() == s.Name && r.GetService() != nil })
	}
	if err := set.compose.Keep(s, deployed); err != nil {
		return err
	}
	i := slices.IndexFunc(set.resources, func(r *fairleadv1.Resource) bool { return r.GetName() == s.Name })
	if i < 0 { // a pool or job has no settings
		return nil
	}
	var stored *fairleadv1.Resource
	if deployed == nil || deployed.GetDeleted() {
		deployed = nil
	} else {
		var err error
		if stored, err = c.getResource(cl, ref{serviceKind, s.Name}); err != nil && !errors.Is(err, errcode.NotFound) {
			return err
		}
	}
	set.compose.KeepAccess(s, set.resources[i].GetService(), deployed, stored.GetService().GetPolicy())
	if s.Visibility == service.Public && !slices.Contains(set.opened, s.Name) {
		set.opened = append(set.opened, s.Name)
	}
	return nil
}

// changedSecret returns the name of a stored secret that the set would update or stop using. A secret
// falls out of use when its last value becomes empty. It returns "" if there is none.
func (set manifestSet) changedSecret(preview *fairleadv1.ApplyResourcesResponse) (name string) {
	for _, r := range preview.GetResults() {
		if r.GetKind() == "Secret" && r.GetAction() == fairleadv1.ResourceResult_ACTION_UPDATED {
			name = r.GetName()
		}
	}
	compare := func(before, after *fairleadv1.Template) {
		for _, ref := range before.GetSecrets() {
			if !slices.ContainsFunc(after.GetSecrets(), func(r *fairleadv1.SecretRef) bool { return r.GetName() == ref.GetName() }) {
				name = ref.GetName()
			}
		}
	}
	for _, s := range set.services {
		compare(s.base.GetTemplate(), s.request.GetTemplate())
	}
	for _, j := range set.jobs {
		compare(j.base.GetSpec().GetTemplate(), j.request.GetSpec().GetTemplate())
	}
	return name
}

// namesWorkload reports whether a command's first argument is a workload's name, or begins with one.
func namesWorkload(command *kong.Node) bool {
	if len(command.Positional) == 0 {
		return false
	}
	arg := command.Positional[0]
	noun := arg.Tag.Get("noun")
	return noun == "service" || noun == "job" || strings.HasPrefix(arg.Name, "service") || command.Name == "port-forward"
}

// expandShortName replaces NAME in a command's argument with APP-NAME, if that is a workload of the application
// that $FAIRLEAD_APP or the Compose file in the working directory selects.
func expandShortName(inv *invocation, command *kong.Node) error {
	namesApplication := func(f *kong.Flag) bool { return f.Name == "app" && !f.Target.IsZero() }
	if !namesWorkload(command) || slices.ContainsFunc(command.Flags, namesApplication) {
		return nil
	}
	arg := command.Positional[0].Target
	short, rest, qualified := strings.Cut(arg.String(), "/")
	if short == "service" && qualified && command.Positional[0].Name == "name" { // this command takes no other kind
		arg.SetString(rest)
		return nil
	}
	if short == "" || qualified && (apikind.Lookup(short) != nil || slices.Contains([]string{"pool", "job", "run", "secret", "volume", "preview"}, short)) ||
		command.Name == "get" && inv.opts.Get.Of != "" {
		return nil
	}
	app, origin, err := inv.currentApplication()
	if err != nil {
		return err
	}
	name := nameInApplication(app, short)
	if app == "" || naming.CheckServiceName(name) != nil {
		return nil
	}
	cl, err := inv.dial()
	if err != nil {
		return err
	}
	defer cl.close()
	deployed, err := inv.findService(cl, name)
	owner := deployed.GetService().GetTemplate().GetApplication()
	if deployed == nil && err == nil {
		var job *fairleadv1.Job
		job, err = inv.findJob(cl, name)
		owner = job.GetSpec().GetTemplate().GetApplication()
	}
	if err != nil && !errors.Is(err, errcode.Forbidden) {
		return err // the short name may belong to another workload
	}
	if owner == app {
		arg.SetString(strings.TrimSuffix(inv.useFullName(name, origin)+"/"+rest, "/"))
	}
	return nil
}

// currentApplication returns the application in which short names are looked up, or "", and what selects it.
func (inv *invocation) currentApplication() (app, origin string, err error) {
	if app = inv.env.Getenv("FAIRLEAD_APP"); app != "" {
		return app, "$FAIRLEAD_APP", nil
	}
	if app, err = compose.ApplicationIn(".", os.Environ()); err != nil {
		return "", "", errcode.New(errcode.Invalid, "set $FAIRLEAD_APP, or use another directory", "cannot tell the Compose file's application: %w", err)
	}
	return app, "the Compose file in this directory", nil
}

func nameInApplication(app, short string) string {
	return app + "-" + strings.NewReplacer("_", "-", ".", "-").Replace(strings.ToLower(short))
}

// useFullName tells the user that a short name was expanded to name, and returns that.
func (inv *invocation) useFullName(name, origin string) string {
	fmt.Fprintf(inv.env.Stderr, "Using %s, because of %s.\n", name, origin)
	return name
}

// expandSecretName returns the name of the current application's secret if only that exists, and otherwise short.
// A secret that is marked as external keeps its name.
func (inv *invocation) expandSecretName(cl *client, short string) (string, error) {
	app, origin, err := inv.currentApplication()
	if err != nil || app == "" {
		return short, err
	}
	resp, err := cl.secrets.ListSecrets(inv.ctx, &fairleadv1.ListSecretsRequest{})
	if err = apiError(err); err != nil && !errors.Is(err, errcode.Forbidden) {
		return "", err
	}
	exists := func(name string) bool {
		return slices.ContainsFunc(resp.GetSecrets(), func(s *fairleadv1.Secret) bool { return s.GetName() == name })
	}
	if full := nameInApplication(app, short); exists(full) && !exists(short) {
		return inv.useFullName(full, origin), nil
	}
	return short, nil
}
