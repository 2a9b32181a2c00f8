package kubecontrol

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/kubecontrol/crd"
)

// customStatus is the next status of a custom resource. Ready is unknown while a change is under way, and false if it
// has failed, so that a tool knows whether to keep waiting.
type customStatus struct{ crd.Status }

const reasonProgressing = "Progressing"

func newCustomStatus(old crd.Status, generation int64) *customStatus {
	old.ObservedGeneration, old.Conditions = generation, slices.Clone(old.Conditions)
	return &customStatus{old}
}

func (s *customStatus) set(conditionType string, status metav1.ConditionStatus, reason, message string) {
	const maxMessage = 4000
	meta.SetStatusCondition(&s.Conditions, metav1.Condition{
		Type: conditionType, Status: status, Reason: reason, Message: fmt.Sprintf("%.*s", maxMessage, message), ObservedGeneration: s.ObservedGeneration,
	})
}

func (s *customStatus) isReady() bool { return meta.IsStatusConditionTrue(s.Conditions, crd.Ready) }

func (s *customStatus) changedWithin(d time.Duration) bool {
	return slices.ContainsFunc(s.Conditions, func(c metav1.Condition) bool { return time.Since(c.LastTransitionTime.Time) < d })
}

func (s *customStatus) accept(warnings []string) {
	s.set(crd.Accepted, metav1.ConditionTrue, crd.Accepted, strings.Join(warnings, "; "))
}

var confirmation = regexp.MustCompile(`--(force|yes)\b`)

func describe(err error) string {
	hint := confirmation.ReplaceAllString(errcode.HintOf(err), "the annotation "+forceAnnotation+"=true")
	return strings.TrimSuffix(err.Error()+"; "+hint, "; ")
}

func (s *customStatus) refuse(err error) {
	reason := cmp.Or(errcode.ReasonOf(err), "Invalid")
	s.set(crd.Accepted, metav1.ConditionFalse, reason, describe(err))
	s.set(crd.Ready, metav1.ConditionFalse, reason, "This generation was refused, and an earlier one, if any, stays in effect: "+describe(err))
}

func (s *customStatus) retry(err error) {
	s.set(crd.Ready, metav1.ConditionUnknown, "Retrying", describe(err))
}

func (s *customStatus) setDrift(fields []string) {
	if len(fields) == 0 {
		s.set(crd.Drifted, metav1.ConditionFalse, "InSync", "")
		return
	}
	s.set(crd.Drifted, metav1.ConditionTrue, crd.Drifted,
		"A command or a rollback has changed "+strings.Join(fields, ", ")+". The next edit of this object applies all of it again.")
}

// drift returns the fields that req would change.
func (c *client) drift(ctx context.Context, req *pb.ApplyResourcesRequest) (fields []string, _ error) {
	workloads, err := c.CompareWorkloads(ctx, &pb.CompareWorkloadsRequest{Jobs: req.GetJobs(), Deploys: req.GetDeploys()})
	if err != nil {
		return nil, err
	}
	resources, err := c.apply(ctx, &pb.ApplyResourcesRequest{Resources: req.GetResources(), DryRun: true, Force: true})
	for _, result := range slices.Concat(workloads.GetResults(), resources.GetResults()) {
		for _, change := range result.GetChanges() {
			fields = append(fields, change.GetField())
		}
	}
	return fields, err
}

// observe sets Ready from the state of what d has created.
func (s *customStatus) observe(ctx context.Context, api *client, d *declaration) error {
	switch {
	case len(d.Services) > 0:
		status, err := api.services.GetStatus(ctx, &pb.GetStatusRequest{Service: d.name, OmitInstances: true})
		if err != nil {
			return err
		}
		s.observeWorkload(status)
	case len(d.Jobs) > 0:
		s.set(crd.Ready, metav1.ConditionTrue, crd.Ready, "")
	default:
		r, err := api.get(ctx, d.kind, d.name)
		if err != nil {
			return err
		}
		if s.observeResource(r); r.GetServiceStatus() != nil && s.isReady() {
			health, err := api.health(ctx, d.name)
			s.noteOutage(d.name, health)
			return err
		}
	}
	return nil
}

func (s *customStatus) observeWorkload(w *pb.GetStatusResponse) {
	s.URL = w.GetUrl()
	rollout, failed, health := w.GetRollout(), w.GetFailedRelease(), w.GetHealth()
	switch phase := service.Phase(rollout.GetPhase()); {
	case failed != nil:
		s.set(crd.Ready, metav1.ConditionFalse, cmp.Or(failed.GetReasonCode(), "ReleaseFailed"), failed.GetError())
	case w.GetObservedGeneration() < w.GetGeneration():
		s.set(crd.Ready, metav1.ConditionUnknown, reasonProgressing, cmp.Or(w.GetDeployment().GetError(), w.GetDeployment().GetHeld()))
	case phase == service.PhaseRollingBack, phase == service.PhaseRolledBack:
		s.set(crd.Ready, metav1.ConditionFalse, string(service.PhaseRolledBack), rollout.GetMessage())
	case phase == service.PhaseProgressing, phase == service.PhaseConfirming:
		s.set(crd.Ready, metav1.ConditionUnknown, reasonProgressing, rollout.GetMessage())
	case health.GetState() == pb.HealthState_HEALTH_STATE_UNKNOWN:
		s.set(crd.Ready, metav1.ConditionUnknown, cmp.Or(health.GetReasonCode(), "HealthUnknown"), "")
	default:
		s.set(crd.Ready, metav1.ConditionTrue, crd.Ready, "")
		s.noteOutage(w.GetService(), health)
	}
}

// noteOutage makes Ready false if the service is down.
func (s *customStatus) noteOutage(name string, health *pb.ServiceHealth) {
	if health.GetState() == pb.HealthState_HEALTH_STATE_DOWN {
		s.set(crd.Ready, metav1.ConditionFalse, cmp.Or(health.GetReasonCode(), "Down"), "Run `fairlead explain "+name+"`.")
	}
}

func (s *customStatus) observeResource(r *pb.Resource) {
	s.URL = r.GetServiceStatus().GetUrl()
	reason, message := "Failing", ""
	if problems := r.GetProblems(); len(problems) > 0 {
		reason, message = problems[0].GetReason(), strings.TrimSuffix(problems[0].GetMessage()+"; "+problems[0].GetRemedy(), "; ")
	}
	switch r.GetState() {
	case pb.Resource_STATE_READY:
		s.set(crd.Ready, metav1.ConditionTrue, crd.Ready, message)
	case pb.Resource_STATE_FAILING:
		s.set(crd.Ready, metav1.ConditionFalse, reason, message)
	default:
		s.set(crd.Ready, metav1.ConditionUnknown, reasonProgressing, message)
	}
}
