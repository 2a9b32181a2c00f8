package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	kuberuntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
)

const (
	maxPodDeployOverhead = time.Second // beyond `kubectl rollout status` and minReady
	maxPodWakeOverhead   = 100 * time.Millisecond

	runtimeName = "bench"
	podsPath    = "/api/v1/namespaces/default/pods"
)

const deploymentFormat = `---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: plain}, spec: {
  replicas: 2, strategy: {rollingUpdate: {maxSurge: 100%%, maxUnavailable: 0}}, selector: {matchLabels: {app: plain}},
  template: {metadata: {labels: {app: plain}}, spec: {automountServiceAccountToken: false, containers: [{name: main, image: %q}]}}}}`

// runtimeCluster is a cluster that has a Kubernetes runtime.
type runtimeCluster struct {
	*cluster
	k       *kubeCluster
	runtime *process
	image   string // listens on port 8080
}

// startRuntime starts a cluster and its runtime, which are stopped with k.
func (b *bench) startRuntime(ctx context.Context, k *kubeCluster, kubeconfigPath string, registry *imagetest.Registry) (*runtimeCluster, error) {
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	config := imagetest.Config{Entrypoint: []string{"/backend"}, Env: []string{"LISTEN_IP=0.0.0.0", "PORT=8080"}, User: "101"}
	r := &runtimeCluster{k: k, image: registry.Push(k, "backend:1", imagetest.Image(k, config, imagetest.Program(k, backend, "/backend"))).Image}
	if r.cluster, err = b.startCluster(ctx); err != nil {
		return nil, err
	}
	k.Cleanup(r.close)
	token, err := r.runCLI(ctx, "token", "create", "--role", "host")
	if err != nil {
		return nil, err
	}
	r.runtime, err = startProcess(nil, r.program, "host", "--kubernetes", "--kubeconfig", kubeconfigPath, "--name", runtimeName,
		"--data", filepath.Join(b.dir, "runtime"), "--control", r.api, "--token", strings.TrimSpace(token), "--ops", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	k.Cleanup(r.runtime.stop)
	return r, r.runtime.await(ctx, "the runtime to join", func() bool {
		return strings.Contains(r.runtime.out.String(), "connected to the control plane")
	})
}

func (r *runtimeCluster) deployPods(ctx context.Context, service string, flags ...string) error {
	_, err := r.runCLI(ctx, append([]string{"deploy", service, "--image", r.image, "--runtime", runtimeName, "--port", "8080"}, flags...)...)
	return err
}

// watchPods calls changed for each new version of a pod, until ctx is done.
func (k *kubeCluster) watchPods(ctx context.Context, changed func(*corev1.Pod)) error {
	cfg, err := kubeconfig.LoadFile(k.Kubeconfig)
	if err != nil {
		return err
	}
	core := corev1.SchemeGroupVersion
	clients, err := kubeconfig.NewClients(cfg, map[schema.GroupVersion][]kuberuntime.Object{core: {&corev1.Pod{}, &corev1.PodList{}}})
	if err != nil {
		return err
	}
	pods := &kubeconfig.Stream{Client: clients.Groups[core], Resource: "pods", Namespace: "default"}
	if err := pods.List(ctx, func(kuberuntime.Object) {}); err != nil {
		return err
	}
	go pods.Watch(ctx, func(error) {}, func(object kuberuntime.Object, _ bool) { changed(object.(*corev1.Pod)) }) // if it ends, the caller times out
	return nil
}

// benchRuntime compares a runtime with Kubernetes alone, on one real node.
func benchRuntime(ctx context.Context, b *bench) (*section, error) {
	return b.inNamespace(ctx, "runtime", func(k *kubeCluster) (*section, error) {
		node := kubetest.StartNode(k)
		k.Cluster = node.Cluster
		r, err := b.startRuntime(ctx, k, k.Kubeconfig, node.Registry)
		if err != nil {
			return nil, err
		}
		t := newTargetTable()
		if err := r.compareDeploys(ctx, &t, b.runs+2); err != nil {
			return nil, err
		}
		if err := r.compareWaking(ctx, &t, min(b.runs, 4), (b.runs+1)/2); err != nil {
			return nil, err
		}
		return &section{tables: []table{t}, notes: []string{
			"One real node, which has the image. Each deploy replaces two pods at once. The Deployment has no probe and no " +
				"`minReadySeconds`, so it is as fast as Kubernetes allows; its time includes `kubectl set env`. The samples alternate.",
			"A pod's own start lasts from its appearance in a watch until it answers a request at the address that Kubernetes reports, " +
				"which is the earliest that any client could use it. The kubelet polls once a second, so that time is measured on the " +
				"very pod that the request woke. The rest of the request is Fairlead's, and includes creating the Secret and the pod. " +
				"The bare pod has no Secret, and shows whether Fairlead's pods start more slowly.",
		}}, nil
	})
}

// settle waits until no pod is terminating, and then for a random part of the kubelet's period.
func (r *runtimeCluster) settle(ctx context.Context) error {
	return errors.Join(r.await(ctx, "deleted pods to be gone", func() bool {
		var list corev1.PodList
		sleep(ctx, 200*time.Millisecond)
		r.k.Do("GET", podsPath, nil, &list)
		return !slices.ContainsFunc(list.Items, func(p corev1.Pod) bool { return p.DeletionTimestamp != nil })
	}), sleep(ctx, rand.N(time.Second)))
}

func (r *runtimeCluster) compareDeploys(ctx context.Context, t *table, rounds int) error {
	r.k.Apply(fmt.Sprintf(deploymentFormat, r.image))
	var plain, ours []float64
	for i := range 1 + rounds { // the first round pulls the image
		start, change := time.Now(), fmt.Sprint("N=", i)
		r.k.Kubectl("set", "env", "deployment/plain", change)
		r.k.Kubectl("rollout", "status", "deployment/plain", "--timeout=2m")
		plain = append(plain, millis(time.Since(start)))
		if err := r.settle(ctx); err != nil {
			return err
		}
		start = time.Now()
		if err := r.deployPods(ctx, "bench", "--instances", "2", "--drain", "1s", "--env", change); err != nil {
			return err
		}
		ours = append(ours, millis(time.Since(start)-minReady))
		if err := r.settle(ctx); err != nil {
			return err
		}
	}
	overhead := median(ours[1:]) - median(plain[1:])
	t.addRow(fmt.Sprintf("`kubectl rollout status`, median of %d", rounds), formatMedianRange(plain[1:], "%.0f ms"), "", "")
	t.addRow(fmt.Sprintf("`fairlead deploy`, beyond the %s readiness period", minReady), formatMedianRange(ours[1:], "%.0f ms"), "", "")
	t.addResult("difference of the medians", fmt.Sprintf("%.0f ms", overhead), "≤ "+formatMillis(maxPodDeployOverhead), overhead <= millis(maxPodDeployOverhead))
	return nil
}

// podStart is the time from a pod's creation to its first response.
type podStart struct {
	created time.Time
	elapsed time.Duration
	err     error
}

// timePodStarts returns a function that calls start, and times the pod of the given workload that this creates.
func (r *runtimeCluster) timePodStarts(ctx context.Context) (func(workload string, start func() error) (podStart, error), error) {
	var awaited sync.Map              // a channel for each workload
	created := map[string]time.Time{} // by pod name; zero once it has an address
	err := r.k.watchPods(ctx, func(p *corev1.Pod) {
		at, seen := created[p.Name]
		if !seen {
			at = time.Now()
		}
		if created[p.Name] = at; p.Status.PodIP == "" || at.IsZero() {
			return
		}
		created[p.Name] = time.Time{}
		if result, ok := awaited.LoadAndDelete(p.Labels[workloadLabel]); ok {
			go func() {
				err := error(syscall.ECONNREFUSED)
				for ; errors.Is(err, syscall.ECONNREFUSED); time.Sleep(time.Millisecond) {
					if err = getOnce(ctx, net.JoinHostPort(p.Status.PodIP, "8080"), ""); !errors.Is(err, syscall.ECONNREFUSED) {
						result.(chan podStart) <- podStart{at, time.Since(at), err}
					}
				}
			}()
		}
	})
	return func(workload string, start func() error) (podStart, error) {
		result := make(chan podStart, 1)
		awaited.Store(workload, result)
		if err := start(); err != nil {
			return podStart{}, err
		}
		select {
		case s := <-result:
			return s, s.err
		case <-time.After(time.Minute):
			return podStart{}, fmt.Errorf("no pod of %s has started", workload)
		}
	}, err
}

func (r *runtimeCluster) compareWaking(ctx context.Context, t *table, services, rounds int) error {
	var names []string
	var deploys errgroup.Group
	for i := range services {
		name := fmt.Sprint("wake-", i)
		names = append(names, name)
		deploys.Go(func() error {
			return r.deployPods(ctx, name, "--min-instances", "0", "--max-instances", "1", "--idle-timeout", "2s", "--drain", "1s")
		})
	}
	if err := deploys.Wait(); err != nil {
		return err
	}
	timeStart, err := r.timePodStarts(ctx)
	if err != nil {
		return err
	}
	var bare, own, whole, before, added []float64
	for round := range rounds {
		if err := r.awaitDormant(ctx, names); err != nil {
			return err
		}
		for _, name := range names {
			bareName := fmt.Sprint("bare-", name, "-", round)
			alone, err := timeStart(bareName, func() error { return errors.Join(r.settle(ctx), r.createBarePod(bareName)) })
			if err = errors.Join(err, r.k.Try("DELETE", podsPath+"/"+bareName, nil, nil), r.settle(ctx)); err != nil {
				return err
			}
			start, elapsed := time.Now(), time.Duration(0)
			woken, err := timeStart(name, func() error {
				defer func() { elapsed = time.Since(start) }()
				return getOnce(ctx, r.gateway, name+".localhost")
			})
			if err != nil {
				return err
			}
			bare, own, whole = append(bare, millis(alone.elapsed)), append(own, millis(woken.elapsed)), append(whole, millis(elapsed))
			before, added = append(before, millis(woken.created.Sub(start))), append(added, millis(elapsed-woken.elapsed))
		}
	}
	t.addRow(fmt.Sprintf("start of a bare pod, median of %d", len(bare)), formatMedianRange(bare, "%.0f ms"), "", "")
	t.addRow("the woken pod's own start", formatMedianRange(own, "%.0f ms"), "", "")
	t.addRow("first request to a sleeping service", formatMedianRange(whole, "%.0f ms"), "", "")
	t.addResult("added to the pod's own start", formatMedianRange(added, "%.0f ms"), "≤ "+formatMillis(maxPodWakeOverhead), median(added) <= millis(maxPodWakeOverhead))
	t.addRow("of which before the pod exists", formatMedianRange(before, "%.0f ms"), "", "")
	return nil
}

func (r *runtimeCluster) createBarePod(name string) error {
	return r.k.Try("POST", podsPath, kubetest.Object{
		"metadata": kubetest.Object{"name": name, "labels": kubetest.Object{workloadLabel: name}},
		"spec":     kubetest.Object{"automountServiceAccountToken": false, "containers": []kubetest.Object{{"name": "main", "image": r.image}}},
	}, nil)
}

// workloadLabel names the workload of a runtime's pod.
const workloadLabel = "fairlead.dev/workload"
