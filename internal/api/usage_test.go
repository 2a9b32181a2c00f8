package api

import (
	"testing"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// fixedUsage has one measurement for every instance, and for the service hello.
type fixedUsage struct{ usage *fairleadv1.ResourceUsage }

func (f fixedUsage) InstanceUsage(_, _ string) *fairleadv1.ResourceUsage { return f.usage }

func (f fixedUsage) WorkloadUsage(string) map[string]*fairleadv1.ResourceUsage {
	return map[string]*fairleadv1.ResourceUsage{"hello": f.usage}
}

func TestListServices_DescribesTheActiveRevisionAndItsUsage(t *testing.T) {
	t.Parallel()
	w, usage := newFixture(t, memory.Open(memory.Options{})), &fairleadv1.ResourceUsage{MilliCpu: 5, MemoryBytes: 7}
	w.configure(func(c *Config) { c.Usage = fixedUsage{usage} })
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "other"})
	w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100}}})
	w.put(service.KindRevision.Name, "hello-00001", service.Revision{Name: "hello-00001", Service: "hello", Template: workload.Template{
		Container: workload.Container{Image: "web:1", Digest: "sha256:1"}, Resources: workload.Resources{MilliCPU: 500, MemoryBytes: 100},
		Sidecars: []workload.Sidecar{
			{Name: "setup", Init: true},
			{Name: "proxy", Resources: workload.Resources{MemoryBytes: 20}, Volumes: []workload.VolumeMount{{Name: "cache"}}},
		},
	}})
	list, err := w.services.ListServices(w.ctx, &fairleadv1.ListServicesRequest{})
	if err != nil || len(list.Services) != 2 {
		t.Fatalf("ListServices = %v, %v; want two services", list, err)
	}
	hello, other := list.Services[0], list.Services[1]
	if hello.Image != "web:1@sha256:1" || len(hello.Volumes) != 1 || !proto.Equal(hello.Resources, &fairleadv1.Resources{MemoryBytes: 120}) {
		t.Errorf("summary = %v; want the image, the sidecar's volume, and the only limit that both containers have", hello)
	}
	if !proto.Equal(hello.Usage, usage) || !proto.Equal(w.status().Usage, usage) || other.Usage != nil {
		t.Errorf("usage = %v, %v in the status, and %v for another service; want %v twice and none", hello.Usage, w.status().Usage, other.Usage, usage)
	}
}
