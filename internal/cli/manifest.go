package cli

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/compose"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// manifestSet is a valid set of manifests together with the local programs that it refers to.
type manifestSet struct {
	name        string
	prune       bool
	exact       bool
	lifted      []string // the restrictions of workloads that exact ends
	runtime     string   // overrides that of the workloads
	noTraffic   bool
	runRelease  bool
	services    []*manifestService
	jobs        []*manifestJob
	secrets     map[string]manifest.Secret
	keptSecrets []string // declared without their values
	keep        []string // see ApplyResourcesRequest
	opened      []string // see ApplyResourcesRequest.opened_services
	resources   []*fairleadv1.Resource
	compose     *compose.Application // nil unless the manifests are its translation
}

type manifestJob struct {
	manifest.Job
	program *manifestService

	// Set by buildRequests.
	base    *fairleadv1.Job // nil for a new job
	request *fairleadv1.DeployJobRequest
}

// programs returns the programs of all workloads in the set.
func (set manifestSet) programs() []*manifestService {
	all := slices.Clone(set.services)
	for _, j := range set.jobs {
		all = append(all, j.program)
	}
	return all
}

// deploys reports whether a result concerns the settings of a service that the set deploys.
func (set manifestSet) deploys(r *fairleadv1.ResourceResult) bool {
	return r.GetKind() == serviceKind.GetName() && slices.ContainsFunc(set.services, func(s *manifestService) bool { return s.Name == r.GetName() })
}

// request returns the request that applies the set. buildRequests must have succeeded.
func (set manifestSet) request(force bool) *fairleadv1.ApplyResourcesRequest {
	req := &fairleadv1.ApplyResourcesRequest{
		Resources: slices.Clone(set.resources), KeptSecrets: set.keptSecrets, Merge: true, Set: set.name, Prune: set.prune, Force: force,
		Keep: set.keep, OpenedServices: set.opened, Exact: set.exact,
	}
	for _, name := range slices.Sorted(maps.Keys(set.secrets)) {
		s := set.secrets[name]
		req.Secrets = append(req.Secrets, &fairleadv1.SetSecretRequest{Name: name, Namespace: s.Namespace, Values: s.Values})
	}
	for _, j := range set.jobs {
		req.Jobs = append(req.Jobs, j.request)
	}
	for _, s := range set.services {
		req.Deploys = append(req.Deploys, s.request)
	}
	if p := set.asPreview(); p != nil {
		fitPreview(req, p)
	}
	return req
}

type manifestService struct {
	manifest.Service
	executable *artifact      // nil unless Executable is set
	source     *sourceArchive // nil unless SourceDir is set
	image      *imageSource   // nil unless Build or ImageArchive is set
	digest     string         // of whichever is set; that of an image only after uploadPrograms

	// Set by buildRequests.
	base    *fairleadv1.Service // the last successful settings; nil for a new service
	request *fairleadv1.DeployRequest
}

// loadManifests parses the files, prints their problems, resolves their references and hashes their
// programs, all without any API call. The caller must close the result.
func (f fileFlags) loadManifests(c *invocation) (set manifestSet, err error) {
	names, texts, err := f.read(c)
	if err != nil {
		return set, err
	}
	set = manifestSet{name: f.setName(c), prune: f.Prune, exact: f.Exact, runtime: f.Runtime, secrets: map[string]manifest.Secret{}}
	if set.compose, err = f.translateCompose(c, names, texts); err != nil {
		return set, err
	}
	if set.compose != nil && f.Exact {
		return set, errExactCompose
	}
	if set.compose != nil {
		// One file can be applied as several applications, which must not prune each other.
		set.name = cmp.Or(f.Set, "application/"+set.compose.Name)
		names, texts = names[:1], [][]byte{set.compose.Manifests}
	}
	if set.asPreview() != nil {
		set.name = cmp.Or(f.Set, preview.Set(set.compose.Name))
	}
	dirs := map[any]string{}   // the directory of the file that declares each workload, secret and resource
	resources, secrets := 0, 0 // in the earlier files
	file, problems := manifest.ParseAll(texts, func(i int, file *manifest.File) {
		dir := filepath.Dir(names[i])
		for _, s := range file.Services[len(set.services):] {
			added := &manifestService{Service: s}
			set.services, dirs[added] = append(set.services, added), dir
		}
		for _, j := range file.Jobs[len(set.jobs):] {
			added := &manifestJob{Job: j, program: &manifestService{Service: j.Service}}
			set.jobs, dirs[added.program] = append(set.jobs, added), dir
		}
		for _, r := range file.Resources[resources:] {
			dirs[r] = dir
		}
		resources = len(file.Resources)
		if len(file.Secrets) > secrets {
			for name := range file.Secrets {
				dirs[name] = cmp.Or(dirs[name], dir)
			}
			secrets = len(file.Secrets)
		}
	})
	for i, name := range names {
		for _, p := range problems[i] {
			if set.compose == nil || p.IsError() { // the translation has reported the warnings
				fmt.Fprintln(c.env.Stderr, sanitize(p.Describe(fileLabel(name))))
			}
		}
	}
	switch hint := "see docs/reference/manifest.md, or run `fairlead get schema`"; {
	case file == nil:
		return set, errcode.New(errcode.Invalid, hint, "%s has errors; nothing was changed", fileLabel(f.Files[0]))
	case file.Empty() && !f.Prune:
		return set, errcode.New(errcode.Invalid, hint, "%s contains no manifests", fileLabel(f.Files[0]))
	}
	set.opened = file.Opened
	if set.resources = file.Resources; !file.Empty() {
		for _, name := range file.Skipped {
			set.keep = append(set.keep, "Service/"+name)
		}
	}
	if set.compose != nil {
		set.secrets = file.Secrets // the values are literal, even if they look like references
	} else {
		err = set.resolveReferences(c, file, dirs)
	}
	for _, s := range set.programs() {
		if err != nil {
			break
		}
		if err = s.loadProgram(c, dirs[s]); err != nil {
			err = fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	if err != nil {
		set.close()
	}
	return set, err
}

// resolveReference returns what a value such as ${env:NAME} stands for, or [apikind.Hidden] to keep the stored
// value if the variable is not set. Paths are relative to dir. field is empty for the value of a secret.
func (inv *invocation) resolveReference(dir, field, value, kubeContext string) (string, error) {
	switch scheme, name := manifest.ParseReference(value); scheme {
	case "env":
		if name == "FAIRLEAD_TOKEN" {
			return "", errcode.New(errcode.Invalid, "use another variable", "a reference may not read the CLI's own token")
		}
		return cmp.Or(inv.env.Getenv(name), apikind.Hidden), nil
	case "file":
		if !filepath.IsAbs(name) {
			name = filepath.Join(dir, name)
		}
		fmt.Fprintln(inv.env.Stderr, "reading", sanitize(name))
		if field != "" {
			return inv.readValue(field, name, kubeContext)
		}
		text, err := inv.readInput(name, workload.MaxSecretBytes) // a secret's value is used as it is
		return string(text), err
	}
	return value, nil
}

// resolveCredentials resolves the references in the credentials of spec.
func (inv *invocation) resolveCredentials(dir string, spec proto.Message) (err error) {
	source, _ := spec.(*fairleadv1.SourceSpec)
	apikind.EditCredentials(spec, func(path, value string) string {
		value, readErr := inv.resolveReference(dir, path, value, source.GetKubernetes().GetContext())
		err = cmp.Or(err, readErr)
		return value
	})
	return err
}

// resolveReferences replaces the references in credentials and secrets with their values.
func (set *manifestSet) resolveReferences(c *invocation, file *manifest.File, dirs map[any]string) (err error) {
	for _, r := range file.Resources {
		_, spec := apikind.SpecOf(r)
		err = cmp.Or(err, c.resolveCredentials(dirs[r], spec))
	}
	for _, name := range slices.Sorted(maps.Keys(file.Secrets)) {
		s, unset := file.Secrets[name], []string(nil)
		for key, reference := range s.Values {
			value, readErr := c.resolveReference(dirs[name], "", string(reference), "")
			if s.Values[key], err = []byte(value), cmp.Or(err, readErr); value == apikind.Hidden {
				unset = append(unset, string(reference))
			}
		}
		switch slices.Sort(unset); len(unset) {
		case 0:
			set.secrets[name] = s
		case len(s.Values):
			set.keptSecrets = append(set.keptSecrets, name)
		default:
			err = cmp.Or[error](err, errcode.New(errcode.Invalid, "set all of its variables, or none to keep its values",
				"secret %s lacks %s", name, strings.Join(unset, ", ")))
		}
	}
	return err
}

func (set manifestSet) close() {
	for _, s := range set.programs() {
		s.source.close()
	}
}

// loadProgram hashes the service's executable or source directory, whose path is relative to dir.
// It only locates an image.
func (s *manifestService) loadProgram(c *invocation, dir string) (err error) {
	path := cmp.Or(s.SourceDir, s.Executable)
	if !filepath.IsAbs(path) {
		path = dir + "/" + filepath.Clean(path) // Join could drop the slash that marks a local file
	}
	switch {
	case s.UploadsImage():
		s.image, err = newImageSource(dir, s.ImageArchive, image.Build(*cmp.Or(s.Build, &manifest.Build{})))
	case s.SourceDir != "":
		if s.source, err = c.packSource(path); err == nil {
			s.digest = s.source.digest
		}
	case s.Executable != "":
		if s.executable, err = localArtifact([]string{path}); err == nil {
			s.digest = s.executable.digest
		}
	}
	return err
}

// buildRequests reads each deployed service, and builds the request that would replace it. With force,
// each request creates a revision and resolves its image again.
func (set *manifestSet) buildRequests(c *invocation, cl *client, force bool) error {
	requiresMTLS := set.exact && regionRequiresMTLS(c, cl)
	for _, s := range set.services {
		deployed, err := c.findService(cl, s.Name)
		if set.exact {
			set.takeOver(s, deployed, requiresMTLS)
		}
		if err == nil {
			err = set.complete(c, cl, &s.Service, cmp.Or(deployed.GetLastSuccessful(), deployed.GetService()))
		}
		if err == nil {
			s.request, err = s.Request(deployed, s.digest, force)
		}
		if err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
		s.base = cmp.Or(deployed.GetLastSuccessful(), deployed.GetService())
		s.request.RunRelease = set.runRelease
		if set.noTraffic {
			s.request.NoTraffic, s.request.SetTraffic, s.request.Traffic = true, false, nil
		}
	}
	for _, j := range set.jobs {
		var deployed *fairleadv1.Service
		var err error
		if j.base, err = c.findJob(cl, j.Name); j.base != nil {
			spec := j.base.GetSpec()
			deployed = &fairleadv1.Service{Template: spec.GetTemplate(), Labels: spec.GetLabels(), Annotations: spec.GetAnnotations()}
		}
		if err == nil {
			err = set.complete(c, cl, &j.Service, deployed)
		}
		if err == nil {
			j.request, err = j.Request(j.base, j.program.digest, force)
		}
		if err != nil {
			return fmt.Errorf("job %s: %w", j.Name, err)
		}
	}
	return nil
}

// findService returns the desired state of a service, or nil if there is no such service.
func (inv *invocation) findService(cl *client, name string) (*fairleadv1.GetServiceResponse, error) {
	resp, err := cl.GetService(inv.ctx, &fairleadv1.GetServiceRequest{Service: name})
	return resp, ignoreNotFound(err)
}
