package kubecontrol

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/kubecontrol/crd"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
)

// customKind applies the custom resources of one kind.
type customKind struct {
	*controller
	crd.Kind
	objects *watched[*unstructured.Unstructured]
	queue   queue
	secrets *secretCopies
	changed func(types.NamespacedName)
}

// addCustomResources calls serviceChanged after it has applied or pruned a Service.
func (c *controller) addCustomResources(serviceChanged func(types.NamespacedName)) {
	secrets := newSecretCopies(c)
	c.sweeps = append(c.sweeps, secrets.sweep)
	for _, kind := range crd.Kinds() {
		k := &customKind{controller: c, Kind: kind, secrets: secrets, changed: func(types.NamespacedName) {}}
		if kind.Name == crd.Service {
			k.changed = serviceChanged
		}
		k.objects = newWatched(c, watchOptions[*unstructured.Unstructured]{
			resource: kind.Resource(), inUse: k.keepsMembers,
			convert: func(u *unstructured.Unstructured) (*unstructured.Unstructured, error) { return u, nil },
		})
		k.queue = c.newLoop(kind.Name, k.reconcile, k.objects.HasSynced, c.namespaces.HasSynced)
		k.objects.onChange(nil, func(u *unstructured.Unstructured) { k.queue.Add(nameOf(u)) })
		c.sweeps = append(c.sweeps, k.sweep)
	}
}

func (k *customKind) owns(owner kubeowner.Object) bool {
	return owner.Resource == k.Resource().GroupResource().String()
}

// keepsMembers reports whether Fairlead has resources of the kind that an empty listing must not remove. A missing
// object ends the access that it gave, whatever the cause.
func (k *customKind) keepsMembers(ctx context.Context) bool {
	if k.GivesAccess() {
		return false
	}
	members, err := k.api.inventory.ClusterMembers(ctx, k.source)
	return err != nil || slices.ContainsFunc(slices.Collect(maps.Values(members)), k.owns)
}

func (k *customKind) sweep(_ context.Context, members map[string]kubeowner.Object) error {
	for _, owner := range members {
		if k.owns(owner) && k.objects.get(objectName(owner)) == nil {
			k.queue.Add(objectName(owner))
		}
	}
	return nil
}

func (k *customKind) isWorkload() bool {
	return k.Name == crd.Service || k.Name == crd.WorkerPool || k.Name == crd.Job
}

func (k *customKind) reconcile(ctx context.Context, name types.NamespacedName) (again time.Duration, _ error) {
	owner, object := k.owner(k.Resource(), name), k.objects.get(name)
	if object == nil {
		defer k.changed(name)
		// A workload's volumes outlive it. Any other kind stays while its deletion is refused, as a queue with tasks does.
		return 0, k.api.prune(ctx, owner, k.isWorkload())
	}
	var old crd.Status
	if fields, ok := object.Object["status"].(map[string]any); ok {
		_ = runtime.DefaultUnstructuredConverter.FromUnstructured(fields, &old) // an unreadable status is replaced
	}
	status := newCustomStatus(old, object.GetGeneration())
	if err := k.apply(ctx, owner, object, status); isRefusal(err) {
		status.refuse(err)
	} else if err != nil {
		status.retry(err)
		return 0, errors.Join(err, k.objects.writeStatus(ctx, object, old, status.Status))
	}
	if again = recheckInterval; !status.isReady() && status.changedWithin(recheckInterval*10) {
		again = pendingInterval
	}
	return again, k.objects.writeStatus(ctx, object, old, status.Status)
}

// apply stores an object only if it has changed, or if Fairlead has lost it. It therefore does not undo what an operator or
// a rollback has done in an incident, but reports that as drift.
func (k *customKind) apply(ctx context.Context, owner kubeowner.Object, object *unstructured.Unstructured, status *customStatus) error {
	ctx, err := k.identify(ctx, owner)
	if err != nil {
		return err
	}
	d, err := k.declaration(object)
	if err == nil {
		err = k.checkNames(owner.Namespace, d.names())
	}
	if err != nil {
		return err
	}
	versions, err := k.secrets.provide(ctx, owner, d)
	if err != nil {
		return err
	}
	req, exists, err := d.request(ctx, k.api)
	if err != nil {
		return err
	}
	if digest := fmt.Sprintf("%.16x", sha256.Sum256(fmt.Append(d.text, object.GetUID(), versions))); digest != status.AppliedDigest || !exists {
		if _, err := k.api.apply(ctx, req); err != nil {
			return err
		}
		k.changed(nameOf(object))
		status.AppliedDigest = digest
		status.setDrift(nil)
	} else if changes, err := k.api.drift(ctx, req); err == nil {
		status.setDrift(changes)
	}
	status.accept(d.warnings)
	return status.observe(ctx, k.api, d)
}

func (k *customKind) identify(ctx context.Context, owner kubeowner.Object) (context.Context, error) {
	if k.Namespaced {
		return k.api.asNamespace(ctx, owner)
	}
	if !k.settings.GetAdminister() {
		return nil, invalidf("set kubernetes.controller.administer of source "+k.source+", or apply it with the CLI",
			"this cluster may not configure the whole region")
	}
	return k.api.asCluster(ctx, owner), nil
}

// checkNames leaves a name such as shop-eu-api to the namespace shop-eu, although the role of shop covers it too.
func (k *customKind) checkNames(namespace string, names []string) error {
	for _, name := range names {
		if namespace == "" || !strings.HasPrefix(name, namespace+"-") {
			continue
		}
		for longer := name; len(longer) > len(namespace); longer = longer[:strings.LastIndexByte(longer, '-')] {
			if k.namespaces.get(types.NamespacedName{Name: longer}) != nil {
				return invalidf("choose another name", "the name %s belongs to the namespace %s", name, longer)
			}
		}
	}
	return nil
}
