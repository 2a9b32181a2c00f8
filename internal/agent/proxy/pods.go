package proxy

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// Pods knows the pods of one Kubernetes node. It is safe for concurrent use.
type Pods struct {
	path    string
	table   atomic.Pointer[podTable]
	changed chan struct{} // capacity 1
}

type podTable struct {
	Workloads map[netip.Addr]string `json:"workloads"` // NAMESPACE.SERVICE_ACCOUNT, or "" if several pods have the address
	HostPorts map[int]bool          `json:"hostPorts"` // those that Kubernetes redirects from all of the node's addresses
	Domains   map[netip.Addr]string `json:"domains"`   // see [CallerConfig.KubernetesDomain]
	// Attachments describes the pods that claim to be instances of a Kubernetes runtime.
	Attachments map[netip.Addr]podAttachment `json:"attachments"`
}

// podAttachment is a pod's annotation, with the directory and addresses that the proxy has determined itself.
type podAttachment struct {
	fleet.Attachment
	Listen string `json:"listen,omitempty"` // for mutual TLS
}

// attachmentOf returns false if a pod has no annotation.
func attachmentOf(pod *corev1.Pod) (a podAttachment, ok bool) {
	if json.Unmarshal([]byte(pod.Annotations[fleet.AttachmentAnnotation]), &a.Attachment) != nil {
		return a, false
	}
	a.Identity = filepath.Join(KubeletPodsDir, string(pod.UID), "volumes/kubernetes.io~secret", fleet.IdentityVolume)
	if _, port, err := net.SplitHostPort(a.Backend); err == nil && pod.Status.HostIP != "" {
		a.Backend, a.Listen = net.JoinHostPort(pod.Status.PodIP, port), net.JoinHostPort(pod.Status.HostIP, strconv.Itoa(a.InboundPort))
	}
	return a, true
}

// FollowPods follows a node's pods until ctx is done, and records them in a file. While Kubernetes does not
// answer, the last known ones remain.
func FollowPods(ctx context.Context, cfg *rest.Config, node, path string, log *slog.Logger) (*Pods, error) {
	core := corev1.SchemeGroupVersion
	clients, err := kubeconfig.NewClients(cfg, map[schema.GroupVersion][]runtime.Object{core: {&corev1.Pod{}, &corev1.PodList{}}})
	if err != nil {
		return nil, err
	}
	stream := &kubeconfig.Stream{Client: clients.Groups[core], Resource: "pods", Fields: "spec.nodeName=" + node, Cached: true}
	p := &Pods{path: path, changed: make(chan struct{}, 1)}
	pods, err := p.list(ctx, stream)
	if err != nil && !p.load() {
		return nil, fmt.Errorf("cannot follow node %s: %w", node, err)
	}
	go func() {
		var failures logthrottle.Throttle
		record := func(err error) {
			if err == nil {
				failures.RecordSuccess(time.Now())
			} else if !errors.Is(err, kubeconfig.ErrListAgain) && failures.RecordFailure(time.Now()) {
				log.Warn("cannot follow the node's pods, so new ones cannot call services", "error", err)
			}
		}
		for ; ctx.Err() == nil; pods, err = p.list(ctx, stream) {
			if err == nil {
				err = stream.Watch(ctx, record, func(object runtime.Object, deleted bool) {
					pod := object.(*corev1.Pod)
					if pods = slices.DeleteFunc(pods, func(old corev1.Pod) bool { return old.UID == pod.UID }); !deleted {
						pods = append(pods, *pod)
					}
					p.set(pods)
				})
			}
			record(err)
			retry.Sleep(ctx, retry.EqualJitter(2*time.Second))
		}
	}()
	return p, nil
}

func (p *Pods) list(ctx context.Context, stream *kubeconfig.Stream) (pods []corev1.Pod, err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if err = stream.List(ctx, func(object runtime.Object) { pods = append(pods, *object.(*corev1.Pod)) }); err == nil {
		p.set(pods)
	}
	return pods, err
}

func (p *Pods) set(pods []corev1.Pod) {
	var since time.Time
	if boot := bootTime(); time.Since(boot) < 10*time.Minute { // later, an adjusted clock is more likely than an old status
		since = boot
	}
	if t := newPodTable(pods, since); !reflect.DeepEqual(p.table.Swap(t), t) {
		defer notify.Signal(p.changed)
		if content, _ := json.Marshal(t); fsutil.RewriteFile(p.path, content) != nil {
			_ = os.Remove(p.path) // it is out of date
		}
	}
}

// load reads the file, unless it predates a reboot, after which pods have other addresses.
func (p *Pods) load() bool {
	t := new(podTable)
	p.table.Store(t)
	content, _ := os.ReadFile(p.path)
	info, err := os.Stat(p.path)
	return err == nil && info.ModTime().After(bootTime()) && json.Unmarshal(content, t) == nil
}

func bootTime() time.Time {
	var info syscall.Sysinfo_t
	_ = syscall.Sysinfo(&info) // it cannot fail
	return time.Now().Add(-time.Duration(info.Uptime) * time.Second)
}

// newPodTable describes the pods that have a running container, which started after since. The status of any
// other pod may list an address that it no longer has.
func newPodTable(pods []corev1.Pod, since time.Time) *podTable {
	t := &podTable{
		Workloads: map[netip.Addr]string{}, HostPorts: map[int]bool{}, Domains: map[netip.Addr]string{}, Attachments: map[netip.Addr]podAttachment{},
	}
	running := func(c corev1.ContainerStatus) bool {
		return c.State.Running != nil && c.State.Running.StartedAt.After(since)
	}
	for _, pod := range pods {
		if pod.Spec.HostNetwork || !slices.ContainsFunc(slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses), running) {
			continue
		}
		for _, ip := range pod.Status.PodIPs {
			address, _ := netip.ParseAddr(ip.IP)
			for _, domain := range cmp.Or(pod.Spec.DNSConfig, &corev1.PodDNSConfig{}).Searches {
				if strings.HasPrefix(domain, pod.Namespace+".svc.") {
					t.Domains[address] = domain
				}
			}
			_, shared := t.Workloads[address]
			if t.Workloads[address] = pod.Namespace + "." + pod.Spec.ServiceAccountName; shared {
				t.Workloads[address] = ""
				delete(t.Attachments, address)
			} else if a, ok := attachmentOf(&pod); ok {
				t.Attachments[address] = a
			}
		}
		for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
			for _, port := range c.Ports {
				if port.HostPort != 0 && port.Protocol == corev1.ProtocolTCP && (port.HostIP == "" || port.HostIP == "0.0.0.0") {
					t.HostPorts[int(port.HostPort)] = true
				}
			}
		}
	}
	return t
}

var errUnknownPod = errors.New("the address is not that of a running pod on this node, or the pod uses the node's network")

func (p *Pods) workload(address netip.Addr) (string, error) {
	if name := p.table.Load().Workloads[address.Unmap()]; name != "" {
		return name, nil
	}
	return "", errUnknownPod
}

// hasHostPort reports whether connections to a port would reach a pod instead of the proxy. p may be nil.
func (p *Pods) hasHostPort(port int) bool { return p != nil && p.table.Load().HostPorts[port] }
