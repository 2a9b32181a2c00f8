package manifest

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// applicationSpec has the fields that place a service, pool or job in an application.
type applicationSpec struct {
	Application string   `yaml:"application" doc:"The application that the workload belongs to. Its name must then be APPLICATION-NAME."`
	DependsOn   []string `yaml:"dependsOn" doc:"The application's workloads whose pending releases must succeed first. Changing it creates no revision."`

	ServiceAliases map[string]string `yaml:"serviceAliases" doc:"Host names by which the instances call services, each with the service's full name."`
}

func (c converter) application() {
	in := c.doc.Fairlead.applicationSpec
	c.t.Application, c.t.ServiceAliases = in.Application, in.ServiceAliases
	c.checkPart("fairlead.serviceAliases", workload.Template{ServiceAliases: in.ServiceAliases})
	err := service.CheckApplication(c.out.Name, in.Application)
	if c.check("fairlead.application", err); err == nil {
		c.out.DependsOn, err = service.NormalizeDependencies(c.out.Name, in.Application, in.DependsOn)
		c.check("fairlead.dependsOn", err)
	}
}
