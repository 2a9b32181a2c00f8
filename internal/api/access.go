package api

import (
	"cmp"
	"context"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// accessReader describes how services can be reached through gateways.
type accessReader struct {
	state    *state.Reader
	gateways state.GatewayLister
}

// lookup is like describe for the named service. The result is only informative, so it is empty if
// the store fails.
func (a *accessReader) lookup(ctx context.Context, name string) (url string, access *fairleadv1.Condition) {
	decision, err := a.state.Access(ctx, name)
	if err != nil {
		return "", nil
	}
	return a.describe(decision)
}

// describe explains a decision. url is empty unless public listeners serve the service.
func (a *accessReader) describe(decision exposure.Access) (url string, access *fairleadv1.Condition) {
	if decision.Visibility == routing.Public {
		url = cmp.Or(a.https(decision.Service).URL, a.publicURL(naming.LocalHost(decision.Service)))
	}
	return url, wire.ConditionProto(decision.Condition())
}

func (a *accessReader) https(service string) explain.HTTPS {
	return explain.DescribeHTTPS(service, a.gateways.States(), time.Now())
}

// httpsSections returns the section that explains a service's certificates, if it has any.
func (a *accessReader) httpsSections(service string) []*fairleadv1.ExplainSection {
	https := a.https(service)
	if lines := conditionsProto(https.Alerts, https.States); len(lines) > 0 {
		return []*fairleadv1.ExplainSection{{Title: "https", Lines: lines}}
	}
	return nil
}
