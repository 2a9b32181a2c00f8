package kube

import (
	"context"
	"encoding/json"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

// This file reads the pods' use of CPU and memory from the cluster's metrics API. That is optional, so its failures
// pause nothing.

const (
	usageInterval = 10 * time.Second
	// maxUsageAge allows for a metrics server that scrapes once a minute.
	maxUsageAge = 90 * time.Second
)

// podUsage is a pod's latest measurement.
type podUsage struct {
	milliCPU, memoryBytes int64
	// measured is by the cluster's clock, so it only tells measurements apart. received is when this one was first seen.
	measured, received time.Time
}

// podMetrics has the fields of a metrics.k8s.io/v1beta1 PodMetrics that are of use here.
type podMetrics struct {
	Metadata   metav1.ObjectMeta
	Timestamp  time.Time
	Containers []struct{ Usage corev1.ResourceList }
}

// Usage returns what the pod's containers use together. ok is false unless the cluster has recently measured that.
func (p *Pod) Usage() (milliCPU, memoryBytes int64, ok bool) {
	u := p.usage.Load()
	if u == nil || time.Since(u.received) > maxUsageAge {
		return 0, 0, false
	}
	return u.milliCPU, u.memoryBytes, true
}

func (p *Pod) recordUsage(m podMetrics) {
	if last := p.usage.Load(); len(m.Containers) == 0 || last != nil && last.measured.Equal(m.Timestamp) {
		return
	}
	u := &podUsage{measured: m.Timestamp, received: time.Now()}
	for _, c := range m.Containers {
		if _, hasCPU := c.Usage[corev1.ResourceCPU]; !hasCPU { // it would count as idle
			return
		}
		u.milliCPU += c.Usage.Cpu().MilliValue()
		u.memoryBytes += c.Usage.Memory().Value()
	}
	p.usage.Store(u)
}

// followUsage measures the namespaces that have pods, until the driver stops.
func (d *Driver) followUsage() {
	failing := map[string]bool{} // by namespace
	for retry.Sleep(d.ctx, usageInterval) {
		inUse := map[string]bool{}
		for _, p := range d.allPods() {
			inUse[p.namespace] = true
		}
		for namespace := range inUse {
			err := d.readUsage(d.ctx, namespace)
			if err != nil && !failing[namespace] && d.ctx.Err() == nil {
				d.cfg.Log.Info("cannot read the metrics API, so pods report no usage and cannot scale by CPU", "namespace", namespace, "error", err)
			}
			failing[namespace] = err != nil
		}
	}
}

func (d *Driver) readUsage(ctx context.Context, namespace string) error {
	ctx, cancel := context.WithTimeout(ctx, kubeconfig.RequestTimeout)
	defer cancel()
	body, err := d.core.Get().AbsPath("/apis/metrics.k8s.io/v1beta1/namespaces", namespace, "pods").
		Param("labelSelector", d.owner().String()).SetHeader("Accept", "application/json").DoRaw(ctx)
	if err != nil {
		return err
	}
	var list struct{ Items []podMetrics }
	if err := json.Unmarshal(body, &list); err != nil {
		return err
	}
	for _, m := range list.Items {
		if p := d.pod(m.Metadata.Labels[LabelInstance]); p != nil && p.namespace == namespace && p.name == m.Metadata.Name {
			p.recordUsage(m)
		}
	}
	return nil
}
