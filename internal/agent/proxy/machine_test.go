package proxy

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/fairlead-platform/fairlead/view"
)

func TestSplitNetwork(t *testing.T) {
	for network, want := range map[string]string{
		"127.77.0.0/16": "127.77.0.53:53 127.77.128.0/17", "198.19.128.0/17": "198.19.128.53:53 198.19.192.0/18",
		"127.64.0.0/10": "127.64.0.53:53 127.96.0.0/11",
	} {
		if got := fmt.Sprint(SplitNetwork(netip.MustParsePrefix(network))); got != want {
			t.Errorf("%s: got %s, want %s", network, got, want)
		}
	}
}

func TestPortsOf(t *testing.T) {
	for name, c := range map[string]struct {
		view.Attributes
		addresses []string
		want      []int
	}{
		"HTTP":                  {view.Attributes{}, []string{"a:8080"}, []int{80}},
		"service port":          {view.Attributes{Protocol: view.GRPC, ServicePort: 9000}, nil, []int{9000, 80}},
		"declared ports":        {view.Attributes{Protocol: view.TCP, Ports: []view.Port{{Number: 1}, {Number: 2}}}, []string{"a:3"}, []int{1, 2}},
		"endpoints that agree":  {view.Attributes{Protocol: view.TCP}, []string{"a:5432", "b:5432"}, []int{5432}},
		"endpoints that differ": {view.Attributes{Protocol: view.TCP}, []string{"a:5432", "b:5433"}, nil},
		"dynamic ports":         {view.Attributes{Protocol: view.TCP, Deployed: true}, []string{"a:20001"}, nil},
	} {
		v := &view.Service{Attributes: c.Attributes}
		for _, address := range c.addresses {
			v.Endpoints = append(v.Endpoints, view.Endpoint{Address: address})
		}
		if got := portsOf(v); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestListenShared_PrefersTheSuccessor(t *testing.T) {
	first := orPanic(ListenShared("127.0.0.1:0"))
	defer first.Close()
	second := orPanic(ListenShared(first.Addr().String()))
	for range 32 {
		defer orPanic(net.Dial("tcp", first.Addr().String())).Close()
	}
	second.Close() // it resets the connections that it has
	last := orPanic(net.Dial("tcp", first.Addr().String()))
	defer last.Close()
	conn := orPanic(first.Accept())
	defer conn.Close()
	if conn.RemoteAddr().String() != last.LocalAddr().String() {
		t.Error("the first listener got a connection while the second was open")
	}
}

func TestSocketOwner(t *testing.T) {
	l := orPanic(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	to, own := netip.MustParseAddrPort(l.Addr().String()), uint32(os.Geteuid())
	for network, protocol := range map[string]uint8{"tcp": syscall.IPPROTO_TCP, "udp": syscall.IPPROTO_UDP} {
		conn := orPanic(net.Dial(network, to.String()))
		from := netip.MustParseAddrPort(conn.LocalAddr().String())
		if uid, known, err := socketOwner(protocol, from, to); uid != own || !known || err != nil {
			t.Errorf("%s: got %d, %t, %v; want user %d", network, uid, known, err, own)
		}
		conn.Close()
		if uid, known, _ := socketOwner(protocol, from, to); known && uid == 0 {
			t.Errorf("%s: a closed socket belongs to root", network)
		}
	}
	for _, from := range []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:1234"), to} {
		if _, _, err := socketOwner(syscall.IPPROTO_TCP, from, netip.MustParseAddrPort("127.0.0.1:9")); err == nil {
			t.Errorf("found an owner for %s, which has no connection", from)
		}
	}
}

func TestPodTable_TrustsOnlyCurrentAddresses(t *testing.T) {
	boot := time.Now()
	pod := func(account, ip string, change func(*corev1.Pod)) corev1.Pod {
		running := corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: metav1.NewTime(boot.Add(time.Minute))}}
		p := corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: "shop"}, Spec: corev1.PodSpec{ServiceAccountName: account},
			Status: corev1.PodStatus{PodIPs: []corev1.PodIP{{IP: ip}}, ContainerStatuses: []corev1.ContainerStatus{{State: running}}},
		}
		if change != nil {
			change(&p)
		}
		return p
	}
	p := new(Pods)
	p.table.Store(newPodTable([]corev1.Pod{
		pod("web", "10.0.0.1", func(p *corev1.Pod) {
			p.Spec.Containers = []corev1.Container{{Ports: []corev1.ContainerPort{
				{HostPort: 80, Protocol: "TCP"}, {HostPort: 81, Protocol: "TCP", HostIP: "10.1.0.1"}, {HostPort: 82, Protocol: "UDP"},
			}}}
		}),
		pod("finished", "10.0.0.1", func(p *corev1.Pod) { p.Status.ContainerStatuses[0].State.Running = nil }),
		pod("starting", "10.0.0.2", func(p *corev1.Pod) {
			p.Status.InitContainerStatuses, p.Status.ContainerStatuses = p.Status.ContainerStatuses, nil
		}),
		pod("before-reboot", "10.0.0.3", func(p *corev1.Pod) { p.Status.ContainerStatuses[0].State.Running.StartedAt.Time = boot.Add(-time.Hour) }),
		pod("node", "10.0.0.4", func(p *corev1.Pod) { p.Spec.HostNetwork = true }),
		pod("old", "10.0.0.5", nil), pod("new", "10.0.0.5", nil),
	}, boot))
	for i, want := range []string{"", "shop.web", "shop.starting", "", "", ""} {
		if got, err := p.workload(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})); got != want || (err != nil) != (want == "") {
			t.Errorf("10.0.0.%d: got %q, %v; want %q", i, got, err, want)
		}
	}
	if got := slices.Collect(maps.Keys(p.table.Load().HostPorts)); !slices.Equal(got, []int{80}) {
		t.Errorf("the host ports are %v, want only 80", got)
	}
}
