package kubernetes

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

// This file derives Deployments from their pods. That needs no further permission, and shows a rollout from the moment
// that its first pod is created.

// crashingRestarts is the number of restarts after which a pod that is not ready counts as crashing.
const crashingRestarts = 3

// deployment is what the pods show of a Deployment.
type deployment struct {
	pods map[types.UID]*pod // those that are not terminating
	// since has the creation time of each template's first pod, by hash. It outlasts that pod, so that replacing the
	// old template's pods does not make it the new one.
	since map[string]time.Time
}

// deploymentOf returns the Deployment that a pod belongs to, or zero. A ReplicaSet has its Deployment's name and the template's hash.
func deploymentOf(o *corev1.Pod) types.NamespacedName {
	owner, hash := metav1.GetControllerOf(o), o.Labels[appsv1.DefaultDeploymentUniqueLabelKey]
	if owner == nil || owner.Kind != "ReplicaSet" {
		return types.NamespacedName{}
	}
	name, found := strings.CutSuffix(owner.Name, "-"+hash)
	if !found {
		return types.NamespacedName{}
	}
	return types.NamespacedName{Namespace: o.Namespace, Name: name}
}

// trackDeployment follows the change of a pod, either side of which may be nil.
func (c *cluster) trackDeployment(uid types.UID, old, p *pod) {
	if old != nil && c.deployments[old.deployment.Value()] != nil {
		key := old.deployment.Value()
		delete(c.deployments[key].pods, uid)
		c.changedDeployments[key] = true
	}
	if p == nil || p.terminating || p.deployment.Value().Name == "" {
		return
	}
	key, hash := p.deployment.Value(), p.revision.Value()
	if c.deployments[key] == nil {
		c.deployments[key] = &deployment{pods: map[types.UID]*pod{}, since: map[string]time.Time{}}
	}
	d := c.deployments[key]
	d.pods[uid], c.changedDeployments[key] = p, true
	if since, known := d.since[hash]; !known || p.created.Before(since) {
		d.since[hash] = p.created
	}
}

// forgetDeploymentPods prepares for a listing.
func (c *cluster) forgetDeploymentPods() {
	for key, d := range c.deployments {
		clear(d.pods)
		c.changedDeployments[key] = true
	}
}

// settleDeployments forgets the templates that have lost their pods, and marks the services of the changed Deployments
// as dirty. A new pod is in no slice before it has an address, so only its siblings lead to them.
func (c *cluster) settleDeployments() {
	for key := range c.changedDeployments {
		d, inUse := c.deployments[key], map[string]bool{}
		for uid, p := range d.pods {
			inUse[p.revision.Value()] = true
			for _, g := range c.groupsOf[uid] {
				c.dirty[g.name] = true
			}
		}
		if maps.DeleteFunc(d.since, func(hash string, _ time.Time) bool { return !inUse[hash] }); len(d.pods) == 0 {
			delete(c.deployments, key)
		}
	}
	clear(c.changedDeployments)
}

// templates counts the pods of each template, oldest first.
func (d *deployment) templates() []podtemplate.Template {
	hashes := slices.SortedFunc(maps.Keys(d.since), func(a, b string) int { return cmp.Or(d.since[a].Compare(d.since[b]), cmp.Compare(a, b)) })
	out := make([]podtemplate.Template, len(hashes))
	for _, p := range d.pods {
		t := &out[slices.Index(hashes, p.revision.Value())]
		t.Revision = p.revision.Value()
		switch t.Pods++; {
		case p.ready:
			t.Ready++
		case p.restarts >= crashingRestarts:
			t.Crashing++
		}
	}
	return out
}

// templatesOf returns those of the Deployments that have members in the feeds. It leaves out the feeds that select by
// labels, because the next template may have others.
func (c *cluster) templatesOf(feeds []*feed) map[string][]podtemplate.Template {
	var out map[string][]podtemplate.Template
	seen := map[types.NamespacedName]bool{}
	for _, f := range feeds {
		for _, m := range f.members {
			key := c.deploymentOfMember(f, m)
			if seen[key] || c.deployments[key] == nil {
				continue
			}
			if seen[key] = true; out == nil {
				out = map[string][]podtemplate.Template{}
			}
			out[key.String()] = c.deployments[key].templates()
		}
	}
	return out
}

func (c *cluster) deploymentOfMember(f *feed, m member) types.NamespacedName {
	if p := c.pods[m.pod]; p != nil && f.labels == "" {
		return p.deployment.Value()
	}
	return types.NamespacedName{}
}
