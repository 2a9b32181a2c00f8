package controller

import "github.com/fairlead-platform/fairlead/internal/schema/alert"

// ServiceAlerts returns the active alerts of one service.
func (c *Controller) ServiceAlerts(name string) []alert.Alert {
	all, _ := c.AllServiceAlerts(name)
	return all[name].Notes()
}
