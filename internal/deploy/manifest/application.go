package manifest

import "github.com/fairlead-platform/fairlead/internal/deploy/service"

// applicationSpec has the fields that place a service, pool or job in an application.
type applicationSpec struct {
	Application string   `yaml:"application" doc:"The application that the workload belongs to. Its name must then be APPLICATION-NAME."`
	DependsOn   []string `yaml:"dependsOn" doc:"Workloads of the application whose pending releases must succeed before this one starts. Changing it creates no revision."`
}

func (c converter) application() {
	in := c.doc.Fairlead.applicationSpec
	c.t.Application = in.Application
	err := service.CheckApplication(c.out.Name, in.Application)
	if c.check("fairlead.application", err); err == nil {
		c.out.DependsOn, err = service.NormalizeDependencies(c.out.Name, in.Application, in.DependsOn)
		c.check("fairlead.dependsOn", err)
	}
}
