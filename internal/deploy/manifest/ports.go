package manifest

import (
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// furtherPorts converts every port after the first, wherever the manifest declares it.
func (c converter) furtherPorts() {
	in := c.doc.Fairlead
	add := func(list string, i, number int) {
		if number < 1 || number > math.MaxUint16 {
			c.add(Invalid, elementPath(list, i), "needs a port number from 1 to 65535")
			return
		}
		c.t.FurtherPorts = workload.WithFurtherPort(c.t.FurtherPorts, uint32(number))
	}
	for i, number := range in.FurtherPorts {
		add("fairlead.furtherPorts", i, number)
	}
	for i := 1; i < len(c.container.Ports); i++ {
		add(c.path+".ports", i, c.container.Ports[i].ContainerPort)
	}
	for i := 1; i < len(in.Ports) && len(in.Sources) == 0; i++ { // otherwise they may be those of another source
		add("fairlead.ports", i, int(in.Ports[i].GetPort()))
	}
	c.t.AllPorts, c.t.AllPortsCallers = in.AllPorts, slices.Compact(slices.Sorted(slices.Values(in.AllPortsCallers)))
}

// lacksMainPort reports whether the manifest describes a service that may listen anywhere, or not at all.
func (c converter) lacksMainPort() bool {
	in := c.doc.Fairlead
	t := workload.Template{AllPorts: in.AllPorts, Protocol: view.Protocol(in.Protocol), ServicePort: in.ServicePort}
	t.Container.Port = c.declaredPort().ContainerPort
	return !t.HasMainPort()
}

func exportPorts(t workload.Template, out *fairleadSpec) {
	out.AllPorts, out.AllPortsCallers = t.AllPorts, t.AllPortsCallers
	for _, port := range t.FurtherPorts {
		out.FurtherPorts = append(out.FurtherPorts, int(port))
	}
}
