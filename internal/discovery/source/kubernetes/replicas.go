package kubernetes

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"
)

// replicasInterval is the least time between two readings of replica counts. They are not watched, because
// they matter only while a Service has no pods, and the permission to read them is optional.
const replicasInterval = 10 * time.Second

// workload is a Deployment or StatefulSet.
type workload struct {
	Spec struct {
		Replicas int
		Template corev1.PodTemplateSpec
	}
}

func hasRunning(members []member) bool {
	return slices.ContainsFunc(members, func(m member) bool { return !m.terminating })
}

// emptyServices returns the Services that have a selector and no running pod, by namespace.
func (c *cluster) emptyServices() map[string][]*service {
	out := map[string][]*service{}
	for _, g := range c.groups {
		for _, f := range g.feeds {
			if s := f.service; s.selector != "" && !hasRunning(f.members) {
				out[s.key.Namespace] = append(out[s.key.Namespace], s)
			}
		}
	}
	return out
}

// findScaledToZero returns a change that records which of a namespace's Services select the pods of some
// workloads, all of which have zero replicas. Workloads that cannot be read count as absent.
func findScaledToZero(ctx context.Context, client *rest.RESTClient, namespace string, services []*service) change {
	var workloads []workload
	for _, resource := range []string{"deployments", "statefulsets"} {
		body, err := appsRequest(client.Get(), namespace, resource).Param("resourceVersion", "0").DoRaw(ctx)
		var list struct{ Items []workload }
		if err == nil && json.Unmarshal(body, &list) == nil {
			workloads = append(workloads, list.Items...)
		}
	}
	return func(c *cluster) {
		for _, s := range services {
			selected, replicas := false, 0
			for _, w := range workloads {
				if s.selects(labels.Set(w.Spec.Template.Labels).String()) {
					selected, replicas = true, replicas+w.Spec.Replicas
				}
			}
			if zero := selected && replicas == 0; zero != s.scaledToZero {
				s.scaledToZero = zero
				c.markDirty(s.key)
			}
		}
	}
}
