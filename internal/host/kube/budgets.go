package kube

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"time"

	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	budgetInterval   = 500 * time.Millisecond
	budgetListPeriod = time.Minute // after which a budget that someone else has changed is restored
	resourceBudgets  = "poddisruptionbudgets"
)

func shortHash(s string) string {
	sum := sha256.Sum256([]byte(s))
	return hex.EncodeToString(sum[:8])
}

// KeepBudgets maintains a PodDisruptionBudget for each revision, in the background. slots returns the
// assignments that should have a pod.
func (d *Driver) KeepBudgets(slots func() []workload.Assignment) {
	d.workers.Go(func() {
		var stored map[types.NamespacedName]int // minAvailable
		for listed := (time.Time{}); d.ctx.Err() == nil; retry.Sleep(d.ctx, budgetInterval) {
			d.retry(d.ctx, func() (err error) {
				if stored == nil || time.Since(listed) > budgetListPeriod {
					if stored, err = d.listBudgets(); err != nil {
						return err
					}
					listed = time.Now()
				}
				if err = d.applyBudgets(d.budgets(slots()), stored); err != nil {
					stored = nil // the request may have had an effect
				}
				return err
			})
		}
	})
}

func (d *Driver) listBudgets() (map[types.NamespacedName]int, error) {
	stored := map[types.NamespacedName]int{}
	for _, namespace := range d.cfg.Allow.namespaces() {
		err := d.owned(d.policy, resourceBudgets, namespace).List(d.ctx, func(object runtime.Object) {
			b := object.(*policyv1.PodDisruptionBudget)
			stored[types.NamespacedName{Namespace: b.Namespace, Name: b.Name}] = intstr.ValueOrDefault(b.Spec.MinAvailable, intstr.FromInt32(0)).IntValue()
		})
		if err != nil && !d.concernsOneNamespace(err) {
			return nil, err
		}
	}
	return stored, nil
}

// budgets returns the budgets for the slots. They state how many pods must stay, because Kubernetes can derive that
// from maxUnavailable only for its own controllers.
func (d *Driver) budgets(slots []workload.Assignment) map[types.NamespacedName]*policyv1.PodDisruptionBudget {
	byRevision := map[string][]*workload.Assignment{}
	for i := range slots {
		byRevision[slots[i].RevisionUID] = append(byRevision[slots[i].RevisionUID], &slots[i])
	}
	out := map[types.NamespacedName]*policyv1.PodDisruptionBudget{}
	for uid, all := range byRevision {
		a, keep := all[0], 0
		for _, slot := range all { // they differ while a change of the budget is under way
			if slot.RunsRelease() { // it cannot be repeated
				keep = len(all)
			} else if !slot.RunsTasks() {
				keep = max(keep, len(all)-slot.Budget.Limit(len(all)))
			}
		}
		if keep == 0 || d.cfg.Allow.check(a.Service, a.Template) != nil {
			continue
		}
		selector := labels.Merge(d.owner(), labels.Set{LabelRevisionUID: uid})
		key := types.NamespacedName{Namespace: d.cfg.Allow.namespaceOf(a.Template), Name: objectName(a.Revision, shortHash(selector.String()))}
		out[key] = &policyv1.PodDisruptionBudget{
			TypeMeta:   metav1.TypeMeta{APIVersion: policyv1.SchemeGroupVersion.String(), Kind: "PodDisruptionBudget"},
			ObjectMeta: metav1.ObjectMeta{Namespace: key.Namespace, Name: key.Name, Labels: labels.Merge(selector, labels.Set{LabelWorkload: a.Service})},
			Spec: policyv1.PodDisruptionBudgetSpec{
				MinAvailable: new(intstr.FromInt32(int32(keep))), Selector: &metav1.LabelSelector{
					MatchLabels: selector,
					MatchExpressions: []metav1.LabelSelectorRequirement{
						{Key: labelOneOff, Operator: metav1.LabelSelectorOpDoesNotExist},
					},
				},
				UnhealthyPodEvictionPolicy: new(policyv1.AlwaysAllow),
			},
		}
	}
	return out
}

// applyBudgets changes the budgets that differ from those wanted, and updates stored.
func (d *Driver) applyBudgets(want map[types.NamespacedName]*policyv1.PodDisruptionBudget, stored map[types.NamespacedName]int) (errs error) {
	for key, b := range want {
		if keep := b.Spec.MinAvailable.IntValue(); stored[key] != keep {
			body, _ := json.Marshal(b) // cannot fail
			req := d.policy.Patch(types.ApplyPatchType).Namespace(key.Namespace).Resource(resourceBudgets).Name(key.Name)
			stored[key], errs = keep, errors.Join(errs, d.write(d.ctx, req.Param("fieldManager", "fairlead").Param("force", "true").Body(body), nil))
		}
	}
	for key := range stored {
		if want[key] == nil {
			delete(stored, key)
			errs = errors.Join(errs, d.remove(d.ctx, d.policy, resourceBudgets, key.Namespace, key.Name, nil))
		}
	}
	return errs
}
