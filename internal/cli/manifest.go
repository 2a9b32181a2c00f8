package cli

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// manifestSet is a valid manifest file together with the local programs that it refers to.
type manifestSet struct {
	services []*manifestService
	jobs     []*manifestJob
	secrets  map[string]manifest.Secret

	integrations []manifest.Integration
	force        bool // set by buildRequests
}

type manifestService struct {
	manifest.Service
	executable *artifact      // nil unless Executable is set
	source     *sourceArchive // nil unless SourceDir is set
	digest     string         // of either

	// Set by buildRequests.
	base    *fairleadv1.Service // the last successful settings; nil for a new service
	request *fairleadv1.DeployRequest
	// revisionNames maps each name that a traffic target may use to the revision's preferred name.
	revisionNames map[string]string
}

// loadManifests parses the file, prints its problems and hashes its programs, all without any API
// call. The caller must close the result.
func (f fileFlag) loadManifests(c *invocation) (manifestSet, error) {
	text, dir, err := f.readBytes(c)
	if err != nil {
		return manifestSet{}, err
	}
	name := f.File
	if name == "-" {
		name = "stdin"
	}
	file, problems := manifest.Parse(text)
	for _, p := range problems {
		fmt.Fprintln(c.env.Stderr, sanitize(p.Describe(name)))
	}
	if file == nil {
		return manifestSet{}, errcode.New(errcode.Invalid, "see docs/reference/manifest.md, or run `fairlead schema`",
			"%s has errors; nothing was changed", name)
	}
	set := manifestSet{secrets: file.Secrets, integrations: file.Integrations}
	for _, parsed := range file.Services {
		s := &manifestService{Service: parsed}
		if err := s.loadProgram(c, dir); err != nil {
			set.close()
			return manifestSet{}, fmt.Errorf("service %s: %w", s.Name, err)
		}
		set.services = append(set.services, s)
	}
	for _, parsed := range file.Jobs {
		j := &manifestJob{Job: parsed, program: &manifestService{Service: parsed.Service}}
		if err := j.program.loadProgram(c, dir); err != nil {
			set.close()
			return manifestSet{}, fmt.Errorf("job %s: %w", j.Name, err)
		}
		set.jobs = append(set.jobs, j)
	}
	return set, nil
}

func (set manifestSet) close() {
	for _, s := range set.programs() {
		if s.source != nil {
			s.source.close()
		}
	}
}

// loadProgram hashes the service's executable or source directory, whose path is relative to dir.
func (s *manifestService) loadProgram(c *invocation, dir string) (err error) {
	path := cmp.Or(s.SourceDir, s.Executable)
	if !filepath.IsAbs(path) {
		path = dir + "/" + filepath.Clean(path) // Join could drop the slash that marks a local file
	}
	switch {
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

func (s *manifestService) uploadProgram(c *invocation, cl *client) error {
	switch {
	case s.source != nil:
		return c.uploadSource(cl, s.source)
	case s.executable != nil:
		return c.upload(cl, s.executable)
	}
	return nil
}

// buildRequests reads each deployed service, and builds the request that would replace it. With force,
// each request creates a revision and resolves its image again.
func (set *manifestSet) buildRequests(c *invocation, cl *client, force bool) error {
	set.force = force
	for _, s := range set.services {
		deployed, err := c.findService(cl, s.Name)
		if err == nil {
			s.request, err = s.Request(deployed, s.digest, force)
		}
		if err != nil {
			return fmt.Errorf("service %s: %w", s.Name, err)
		}
		s.base = cmp.Or(deployed.GetLastSuccessful(), deployed.GetService())
		if err := s.loadRevisionNames(c, cl); err != nil {
			return err
		}
		if s.base.GetClusterLocal() && !s.ClusterLocal {
			fmt.Fprintf(c.env.Stderr, "warning: %s is cluster-local, and this manifest makes it public\n", s.Name)
		}
	}
	if _, err := set.checkIntegrations(c, cl); err != nil {
		return err
	}
	return set.buildJobRequests(c, cl, force)
}

// findService returns the desired state of a service, or nil if there is no such service.
func (inv *invocation) findService(cl *client, name string) (*fairleadv1.GetServiceResponse, error) {
	resp, err := cl.GetService(inv.ctx, &fairleadv1.GetServiceRequest{Service: name})
	if err = apiError(err); errors.Is(err, errcode.NotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return resp, nil
}

type schemaCmd struct{}

func (*schemaCmd) Run(c *invocation) error {
	text, err := manifest.Schema()
	if err == nil {
		_, err = c.env.Stdout.Write(text)
	}
	return err
}
