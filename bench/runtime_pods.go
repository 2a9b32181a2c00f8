package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

const maxWritesPerPod = 3

// apiCounts counts the requests that a runtime sends to the API server, whatever their result.
type apiCounts struct {
	podWrites, revisionWrites, reads atomic.Int64
	// These count some of podWrites.
	creates, secretPatches atomic.Int64
}

func (c *apiCounts) serve(w http.ResponseWriter, r *http.Request, apiServer http.Handler) {
	switch {
	case r.Method == http.MethodGet:
		c.reads.Add(1)
	case r.URL.Query().Has("dryRun"), strings.Contains(r.URL.Path, "/poddisruptionbudgets"):
		c.revisionWrites.Add(1)
	default:
		if c.podWrites.Add(1); r.Method == http.MethodPost {
			c.creates.Add(1)
		} else if strings.Contains(r.URL.Path, "/secrets/") {
			c.secretPatches.Add(1)
		}
	}
	apiServer.ServeHTTP(w, r)
}

func (c *apiCounts) writes() int64 { return c.podWrites.Load() + c.revisionWrites.Load() }

// benchRuntimePods starts pods on simulated nodes, and then leaves them idle.
func benchRuntimePods(ctx context.Context, b *bench) (*section, error) {
	services, perService, idle := 10, podsPerService, 65*time.Second // longer than the runtime's longest period
	if b.quick {
		services, perService, idle = 2, 25, 6*time.Second
	}
	return b.inNamespace(ctx, "runtimepods", func(k *kubeCluster) (*section, error) {
		k.Cluster = kubetest.Start(k)
		k.StopControllers()
		counts, pods := &apiCounts{}, services*perService
		r, err := b.startRuntime(ctx, k, k.Proxy(k.Kubeconfig, counts.serve), imagetest.StartRegistry(k))
		if err != nil {
			return nil, err
		}
		empty, err := memoryKiB(r.runtime.pid(), "RssAnon")
		if err != nil {
			return nil, err
		}
		counts.podWrites.Store(0) // the runtime has stored its signing key
		counts.creates.Store(0)
		start := time.Now()
		if err := r.startSimulatedPods(ctx, services, perService); err != nil {
			return nil, err
		}
		elapsed := time.Since(start) - minReady
		if err := r.awaitGates(ctx, pods); err != nil {
			return nil, err
		}
		podWrites, revisionWrites, reads := counts.podWrites.Load(), counts.revisionWrites.Load(), counts.reads.Load()
		cpuBefore, errBefore := processCPU(r.runtime.pid())
		errSleep := sleep(ctx, idle)
		cpuAfter, errAfter := processCPU(r.runtime.pid())
		full, errMemory := memoryKiB(r.runtime.pid(), "RssAnon")
		if err := errors.Join(errBefore, errSleep, errAfter, errMemory, r.checkLive(ctx, services, perService)); err != nil {
			return nil, err
		}
		t, idleWrites := newTargetTable(), counts.writes()-podWrites-revisionWrites
		t.addResult("writes to start a pod", fmt.Sprintf("%.3f", float64(podWrites)/float64(pods)), fmt.Sprint("≤ ", maxWritesPerPod), podWrites <= int64(maxWritesPerPod*pods))
		t.addRow("creations, and changes of Secrets, for all pods", fmt.Sprintf("%d, %d", counts.creates.Load(), counts.secretPatches.Load()), "", "")
		t.addRow("further writes per revision: dry runs and its disruption budget", fmt.Sprintf("%.1f", float64(revisionWrites)/float64(services)), "", "")
		t.addResult(fmt.Sprint("writes in ", idle, " of idling"), fmt.Sprint(idleWrites), "0", idleWrites == 0)
		t.addRow("reads in that time", fmt.Sprint(counts.reads.Load()-reads), "", "")
		t.addRow("until all deploys have finished, beyond the readiness period", fmt.Sprintf("%.1f s", elapsed.Seconds()), "", "")
		t.addRow("the runtime's anonymous memory, without and with the pods", fmt.Sprintf("%d MiB, %d MiB", empty>>10, full>>10), "", "")
		t.addRow("its idle CPU", fmt.Sprintf("%.1f%% of a core", 100*(cpuAfter-cpuBefore).Seconds()/idle.Seconds()), "", "")
		return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
			"%s pods in %d services, which are deployed at once, with a real API server and etcd. The benchmark acts as scheduler and kubelet, and "+
				"answers the runtime's probes. A proxy counts the runtime's requests, including any that fail.", formatWithCommas(pods), services)}}, nil
	})
}

// startSimulatedPods deploys the services, and reports each of their pods as running.
func (r *runtimeCluster) startSimulatedPods(ctx context.Context, services, perService int) error {
	var kubelets, deploys errgroup.Group
	busy, seen := make(chan struct{}, 8), map[string]bool{}
	err := r.k.watchPods(ctx, func(p *corev1.Pod) {
		if n := len(seen); !seen[p.Name] {
			seen[p.Name] = true
			kubelets.Go(func() error {
				busy <- struct{}{}
				defer func() { <-busy }()
				return r.k.runPod(p, n)
			})
		}
	})
	for i := 0; i < services && err == nil; i++ {
		deploys.Go(func() error {
			return r.deployPods(ctx, kubeService(i), "--instances", strconv.Itoa(perService), "--ready-timeout", "3m")
		})
	}
	return errors.Join(err, deploys.Wait(), kubelets.Wait())
}

// runPod does what the scheduler and a kubelet do for the nth pod.
func (k *kubeCluster) runPod(p *corev1.Pod, n int) error {
	path, ip := podsPath+"/"+p.Name, fmt.Sprintf("10.244.%d.%d", n/100, 1+n%100)
	binding := kubetest.Object{"metadata": kubetest.Object{"name": p.Name}, "target": kubetest.Object{"name": fmt.Sprint("node-", n/100)}}
	return errors.Join(k.Try("POST", path+"/binding", binding, nil), k.Try("PATCH", path+"/status", kubetest.Object{"status": corev1.PodStatus{
		Phase: corev1.PodRunning, PodIP: ip, PodIPs: []corev1.PodIP{{IP: ip}},
		Conditions: []corev1.PodCondition{{Type: corev1.ContainersReady, Status: corev1.ConditionTrue}},
		ContainerStatuses: []corev1.ContainerStatus{{
			Name: p.Spec.Containers[0].Name, Image: p.Spec.Containers[0].Image, Ready: true, Started: new(true),
			State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}},
		}},
	}}, nil))
}

// awaitGates waits until the runtime has set the readiness gate of n pods, which is its last write for each.
func (r *runtimeCluster) awaitGates(ctx context.Context, n int) error {
	return r.runtime.await(ctx, "the readiness gates", func() bool {
		var list corev1.PodList
		sleep(ctx, time.Second)
		r.k.Do("GET", podsPath, nil, &list)
		set := 0
		for _, p := range list.Items {
			for _, c := range p.Status.Conditions {
				if c.Type == p.Spec.ReadinessGates[0].ConditionType && c.Status == corev1.ConditionTrue {
					set++
				}
			}
		}
		return set == n
	})
}

func (r *runtimeCluster) checkLive(ctx context.Context, services, perService int) error {
	for i := range services {
		var status struct{ Instances []struct{ State string } }
		out, err := r.runCLI(ctx, "status", kubeService(i), "-o", "json")
		if err = errors.Join(err, json.Unmarshal([]byte(out), &status)); err != nil {
			return err
		}
		live := 0
		for _, instance := range status.Instances {
			if instance.State == "live" {
				live++
			}
		}
		if live != perService {
			return fmt.Errorf("%s has %d live instances, want %d", kubeService(i), live, perService)
		}
	}
	return nil
}
