package jobcontroller

import (
	"context"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// runOnDeploy creates the run that the job's new template is due for, in one commit with the record of that. It
// first lets the run of an earlier template finish, which may make the new one unnecessary.
func (t *term) runOnDeploy(ctx context.Context, s *snapshot) (started bool, _ error) {
	j, status := s.job.Value, s.status.Value
	if j.Deployment.Stage != job.StageDue || slices.ContainsFunc(s.unfinished(), func(r job.Run) bool { return r.DeployDigest != "" }) {
		return false, nil
	}
	var tx records.Tx
	if !j.Spec.RunOnDeploy || j.Deployment.Succeeded == j.Deployment.Digest {
		j.Deployment.Stage, j.Deployment.Cause = job.InEffect, alert.Alert{}
	} else {
		status.LastNumber++
		r := job.NewRun(j.Name, j.Spec, status.LastNumber, ulid.Make().String(), time.Time{}, time.Now())
		r.UserNumber, r.By, r.DeployDigest = j.UserNumber, j.By, j.Deployment.Digest
		j = j.WithDeployRun(r)
		records.Put(&tx, job.KindRun, r.Key(), 0, r)
		records.Put(&tx, job.KindStatus, j.Name, s.status.Version, status)
	}
	records.Put(&tx, job.KindJob, j.Name, s.job.Version, j)
	return true, t.commit(ctx, &tx)
}

// finishRun stores a finished run. The same commit gives the result of a run on deploy to its job.
func (t *term) finishRun(ctx context.Context, r runDoc) error {
	j := t.index.get(r.Value.Job).job
	if r.Value.DeployDigest == "" || !j.Exists() {
		return t.saveRun(ctx, r)
	}
	var tx records.Tx
	tx.Essential = true
	records.Put(&tx, job.KindRun, r.Value.Key(), r.Version, r.Value)
	records.Put(&tx, job.KindJob, r.Value.Job, j.Version, j.Value.WithResult(r.Value))
	return t.commit(ctx, &tx)
}
