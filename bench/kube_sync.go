package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"regexp"
	"runtime"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	kuberuntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/kubernetes"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
)

const (
	maxKubeSyncRatio = 2 // of a bare informer's time
	maxKubePodBytes  = 4 << 10
	kubePollInterval = 5 * time.Millisecond
)

// syncSeries holds the time and the heap per pod of each run.
type syncSeries struct{ millis, podBytes []float64 }

func (s *syncSeries) add(elapsed time.Duration, heap int64, pods int) {
	s.millis, s.podBytes = append(s.millis, millis(elapsed)), append(s.podBytes, float64(heap)/float64(pods))
}

// benchKubeSync compares the first listing of a cluster with that of a Pod informer.
func benchKubeSync(ctx context.Context, b *bench) (*section, error) {
	services := 100
	if b.quick {
		services = 10
	}
	return b.inKubeNamespace(ctx, "kubesync", services, func(k *kubeCluster) (*section, error) {
		var informer, provider, whole syncSeries
		var inRotation []float64
		for range b.runs {
			err := errors.Join(
				k.measureInProcess(ctx, &informer, k.runInformer),
				k.measureInProcess(ctx, &provider, k.runProvider),
				b.measureKubeSync(ctx, k, &whole, &inRotation))
			if err != nil {
				return nil, err
			}
		}
		t, ratio := newTargetTable(), ratios(whole.millis, informer.millis)
		t.addRow("sync, bare informer", formatMedianRange(informer.millis, "%.0f ms"), "", "")
		t.addRow("sync, provider alone", formatMedianRange(provider.millis, "%.0f ms"), "", "")
		t.addRow("sync, `fairlead up`", formatMedianRange(whole.millis, "%.0f ms"), "", "")
		t.addResult("ratio of `fairlead up` to the informer", formatMedianRange(ratio, "%.2f"), fmt.Sprint("≤ ", maxKubeSyncRatio), median(ratio) <= maxKubeSyncRatio)
		t.addRow("until all pods are in rotation", formatMedianRange(inRotation, "%.0f ms"), "", "")
		t.addRow("heap per pod, bare informer", formatMedianRange(informer.podBytes, "%.0f B"), "", "")
		t.addRow("heap per pod, provider alone", formatMedianRange(provider.podBytes, "%.0f B"), "", "")
		t.addResult("heap per pod, `fairlead up`", formatMedianRange(whole.podBytes, "%.0f B"), "≤ 4 KiB", median(whole.podBytes) <= maxKubePodBytes)
		return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
			"%s pods in %d Services, with a real API server and etcd on the same machine. The informer reads only Pods, as protobuf. "+
				"Fairlead's sync lasts from adding the source until `get sources` counts every pod. Heap is the growth of the live heap; "+
				"for `fairlead up` it covers all roles, %s after the pods entered rotation.", formatWithCommas(k.pods()), services, idleFor)}}, nil
	})
}

func (b *bench) measureKubeSync(ctx context.Context, k *kubeCluster, s *syncSeries, inRotation *[]float64) error {
	c, err := b.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close()
	before, err := c.liveHeap()
	if err != nil {
		return err
	}
	start := time.Now()
	if err := k.addTo(ctx, c); err != nil {
		return err
	}
	elapsed := time.Since(start)
	if err := k.awaitInRotation(ctx, c); err != nil {
		return err
	}
	*inRotation = append(*inRotation, millis(time.Since(start)))
	if err := sleep(ctx, idleFor); err != nil {
		return err
	}
	after := int64(math.MaxInt64)
	for range 5 { // a sample also counts whatever probes allocate during the collection
		heap, err := c.liveHeap()
		if err != nil {
			return err
		}
		after = min(after, heap)
	}
	s.add(elapsed, after-before, k.pods())
	return nil
}

// liveHeap returns the size of the heap after a garbage collection.
func (c *cluster) liveHeap() (int64, error) {
	resp, err := http.Get("http://" + c.ops + "/debug/pprof/heap?gc=1&debug=1")
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	m := regexp.MustCompile(`# HeapAlloc = (\d+)`).FindSubmatch(body)
	if m == nil {
		return 0, errors.Join(errors.New("the heap profile has no statistics"), err)
	}
	return strconv.ParseInt(string(m[1]), 10, 64)
}

// measureInProcess measures run, which calls synced once it has all pods and returns when ctx ends.
func (k *kubeCluster) measureInProcess(ctx context.Context, s *syncSeries, run func(ctx context.Context, synced func()) error) error {
	liveHeap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // also empties pools
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	synced, done := make(chan struct{}, 1), make(chan error, 1)
	before, start := liveHeap(), time.Now()
	go func() { done <- run(ctx, func() { synced <- struct{}{} }) }()
	select {
	case err := <-done:
		return errors.Join(errors.New("cannot sync"), err)
	case <-synced:
	}
	elapsed := time.Since(start)
	s.add(elapsed, liveHeap()-before, k.pods())
	cancel()
	return <-done
}

func (k *kubeCluster) runInformer(ctx context.Context, synced func()) error {
	cfg, err := kubeconfig.Load(k.spec())
	if err != nil {
		return err
	}
	scheme := kuberuntime.NewScheme()
	if err := corev1.AddToScheme(scheme); err != nil {
		return err
	}
	cfg.APIPath, cfg.GroupVersion, cfg.ContentType = "/api", &corev1.SchemeGroupVersion, kuberuntime.ContentTypeProtobuf
	cfg.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	client, err := rest.RESTClientFor(cfg)
	if err != nil {
		return err
	}
	informer := cache.NewSharedInformer(cache.NewListWatchFromClient(client, "pods", metav1.NamespaceAll, fields.Everything()), &corev1.Pod{}, 0)
	go func() {
		for sleep(ctx, time.Millisecond) == nil {
			if informer.HasSynced() {
				synced()
				return
			}
		}
	}()
	informer.RunWithContext(ctx)
	return nil
}

func (k *kubeCluster) runProvider(ctx context.Context, synced func()) error {
	p, err := kubernetes.New(k.spec(), slog.New(slog.DiscardHandler))
	if err == nil {
		p.Run(ctx, syncReporter{synced: synced})
	}
	return err
}

// syncReporter discards the reports about a cluster that does not change.
type syncReporter struct {
	orchestrator.Reporter
	synced func()
}

func (r syncReporter) Replace(map[string]orchestrator.Service)      { r.synced() }
func (syncReporter) Registered() map[string][]orchestrator.Instance { return nil }
func (syncReporter) RelistRequested() <-chan struct{}               { return nil }
func (syncReporter) SetProblem(string, error)                       {}
func (syncReporter) Fail(error)                                     {}
func (syncReporter) Heartbeat()                                     {}
