package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

// This file has the source's only writes: it pauses, resumes and undoes the rollouts of Deployments that allow it.

// pausedForAnnotation has the hash of the template whose rollout Fairlead has paused. It tells that pause from a
// user's, and keeps Fairlead from repeating one that a user has ended.
const pausedForAnnotation = "fairlead.dev/paused-for"

// appsObject is a Deployment or a ReplicaSet. Its template is untyped, so that an undo restores the fields of
// Kubernetes releases that are newer than this one.
type appsObject struct {
	Metadata metav1.ObjectMeta
	Spec     struct {
		Paused   bool
		Template struct {
			Metadata map[string]any `json:"metadata"`
			Spec     map[string]any `json:"spec"`
		}
	}
}

// edit is an operation of a JSON patch.
type edit struct {
	Op    string `json:"op"`
	Path  string `json:"path"`
	Value any    `json:"value"`
}

// Steer implements [orchestrator.Steerer].
func (p *provider) Steer(ctx context.Context, o podtemplate.Order) (podtemplate.Control, error) {
	client := p.client.Load()
	if client == nil {
		return podtemplate.Control{}, errors.New("the cluster has not been read yet")
	}
	control, err := steering{client, o}.run(ctx)
	if apierrors.IsForbidden(err) {
		err = fmt.Errorf("the source's account must be able to list and patch Deployments, and to list ReplicaSets "+
			"(with the Helm chart, set source.autoRollback=true): %w", err)
	}
	return control, err
}

// steering carries out one order.
type steering struct {
	client *rest.RESTClient
	podtemplate.Order
}

func (s steering) run(ctx context.Context) (control podtemplate.Control, err error) {
	d, err := s.read(ctx, "deployments", s.Name)
	if d == nil {
		if apierrors.IsForbidden(err) { // the permission is optional, and nothing has asked for it
			err = nil
		}
		return control, err
	}
	setting := d.Metadata.Annotations[podtemplate.Annotation]
	control.Allowed, control.Paused = setting == "true", d.Spec.Paused && s.isMarked(d)
	action, err := s.permittedAction(ctx, d, control.Allowed)
	if err != nil {
		return control, err
	}
	var edits []edit
	switch action {
	case podtemplate.Hold:
		edits = s.pause(d)
	case podtemplate.Proceed:
		edits = s.resume(d)
	case podtemplate.Undo:
		if edits, err = s.undo(ctx, d); err != nil {
			return control, err
		}
	}
	if len(edits) > 0 {
		if err := s.patch(ctx, d, edits); err != nil {
			return control, err
		}
		control.Paused, control.Undone = action == podtemplate.Hold, action == podtemplate.Undo
	}
	if !slices.Contains([]string{"", "true", "false"}, setting) {
		return control, fmt.Errorf("the annotation %s is %.40q, which is neither true nor false", podtemplate.Annotation, setting)
	}
	return control, nil
}

// permittedAction returns the order's action, unless the Deployment does not allow it or has moved on to another template.
func (s steering) permittedAction(ctx context.Context, d *appsObject, allowed bool) (podtemplate.Action, error) {
	if !allowed || s.Action == podtemplate.Proceed {
		return podtemplate.Proceed, nil
	}
	set, err := s.replicaSet(ctx, d, s.Revision)
	if set == nil || !reflect.DeepEqual(set.Spec.Template, d.Spec.Template) {
		return podtemplate.Proceed, err
	}
	return s.Action, nil
}

func (s steering) isMarked(d *appsObject) bool {
	return d.Metadata.Annotations[pausedForAnnotation] == podtemplate.Hash(s.Revision)
}

func (s steering) pause(d *appsObject) []edit {
	if d.Spec.Paused || s.isMarked(d) {
		return nil
	}
	annotations := maps.Clone(d.Metadata.Annotations)
	annotations[pausedForAnnotation] = podtemplate.Hash(s.Revision)
	return []edit{{"add", "/metadata/annotations", annotations}, {"add", "/spec/paused", true}}
}

func (s steering) resume(d *appsObject) []edit {
	if !s.isMarked(d) {
		return nil
	}
	annotations := maps.Clone(d.Metadata.Annotations)
	delete(annotations, pausedForAnnotation)
	return []edit{{"add", "/metadata/annotations", annotations}, {"add", "/spec/paused", false}}
}

func (s steering) undo(ctx context.Context, d *appsObject) ([]edit, error) {
	if d.Spec.Paused && !s.isMarked(d) {
		return nil, errors.New("someone else has paused the Deployment")
	}
	baseline, err := s.replicaSet(ctx, d, s.Baseline)
	if err != nil {
		return nil, err
	}
	if baseline == nil {
		return nil, fmt.Errorf("the ReplicaSet of %s no longer exists: raise the Deployment's revisionHistoryLimit", s.Baseline)
	}
	return append(s.resume(d), edit{"replace", "/spec/template", baseline.Spec.Template}), nil
}

// replicaSet returns d's ReplicaSet for a revision, with the template as d would have it, or nil.
func (s steering) replicaSet(ctx context.Context, d *appsObject, revision string) (*appsObject, error) {
	set, err := s.read(ctx, "replicasets", s.Name+"-"+podtemplate.Hash(revision))
	if set == nil || !metav1.IsControlledBy(&set.Metadata, &d.Metadata) {
		return nil, err
	}
	labels, _ := set.Spec.Template.Metadata["labels"].(map[string]any)
	delete(labels, appsv1.DefaultDeploymentUniqueLabelKey)
	return set, nil
}

// read returns nil if the object does not exist. It lists, because the source has that permission for other purposes.
func (s steering) read(ctx context.Context, resource, name string) (*appsObject, error) {
	body, err := s.request(s.client.Get(), resource).Param("fieldSelector", "metadata.name="+name).DoRaw(ctx)
	var list struct{ Items []appsObject }
	if err == nil {
		err = json.Unmarshal(body, &list)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list %s: %w", resource, err)
	}
	if len(list.Items) == 0 {
		return nil, nil
	}
	return &list.Items[0], nil
}

// patch fails if d's specification or annotations have changed since it was read. Its status changes all the time.
func (s steering) patch(ctx context.Context, d *appsObject, edits []edit) error {
	unchanged := []edit{{"test", "/metadata/uid", d.Metadata.UID}, {"test", "/metadata/generation", d.Metadata.Generation}}
	body, err := json.Marshal(append(unchanged, edits...))
	if err == nil {
		_, err = s.request(s.client.Patch(types.JSONPatchType), "deployments", s.Name).Body(body).DoRaw(ctx)
	}
	if err != nil {
		return fmt.Errorf("cannot patch the Deployment: %w", err)
	}
	return nil
}

func (s steering) request(r *rest.Request, path ...string) *rest.Request {
	return appsRequest(r, s.Namespace, path...)
}

// appsRequest directs r at a namespace's objects of the API group apps, in JSON.
func appsRequest(r *rest.Request, namespace string, path ...string) *rest.Request {
	return r.AbsPath(append([]string{"/apis/apps/v1/namespaces", namespace}, path...)...).
		SetHeader("Accept", "application/json").Timeout(kubeconfig.RequestTimeout).MaxRetries(0)
}
