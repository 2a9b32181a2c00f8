package dispatch

import "github.com/fairlead-platform/fairlead/view"

// EndpointStatuses returns the statuses of a view's endpoints by instance ID, for the given request
// group. It returns nil if the view is nil or lists gateways. An empty gatewayZone disables zone
// preference.
func EndpointStatuses(s *view.Service, group, gatewayZone string) map[string]EndpointStatus {
	return newViewContext(s, group, gatewayZone).statuses()
}
