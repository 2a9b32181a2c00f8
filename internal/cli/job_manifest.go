package cli

import (
	"fmt"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

type manifestJob struct {
	manifest.Job
	program *manifestService

	// Set by buildJobRequests.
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

func (set manifestSet) buildJobRequests(c *invocation, cl *client, force bool) (err error) {
	for _, j := range set.jobs {
		if j.base, err = c.findJob(cl, j.Name); err == nil {
			j.request, err = j.Request(j.base, j.program.digest, force)
		}
		if err != nil {
			return fmt.Errorf("job %s: %w", j.Name, err)
		}
	}
	return nil
}

// apply uploads the job's program, if any, and stores the job. It does not start a run.
func (j *manifestJob) apply(c *invocation, cl *client) (changed bool, _ error) {
	if err := j.program.uploadProgram(c, cl); err != nil {
		return false, err
	}
	resp, err := cl.jobs.DeployJob(c.ctx, j.request)
	if err != nil {
		return false, apiError(err)
	}
	return !resp.GetUnchanged(), c.printDeployedJob(resp)
}
