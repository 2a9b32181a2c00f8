package ownership

import (
	"bytes"
	"cmp"
	"context"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Unroute adds to tx the writes that remove a service from the compiled HTTPRoutes and GRPCRoutes. Commit them when
// the service ends, or its name gets another owner. The routes' specs stay, so to apply one again, with a permission
// for the new service, restores it.
func Unroute(ctx context.Context, st store.Store, tx *records.Tx, service string) error {
	docs, _, err := st.List(ctx, store.Query{Kind: rules.Kind.Name})
	for _, d := range docs {
		if s, err := rules.Kind.Decode(d.Body); err == nil && s.Forget(service) {
			records.Put(tx, rules.Kind, d.Name, d.Version, s)
		}
	}
	return cmp.Or(err, forgetAuthentication(ctx, st, tx, service))
}

// forgetAuthentication makes the paths that a service has authenticated for others admit nobody.
func forgetAuthentication(ctx context.Context, st store.Store, tx *records.Tx, service string) error {
	docs, err := PoliciesAuthenticatedBy(ctx, st, service)
	for _, d := range docs {
		p, _ := policy.Kind.Decode(d.Body) // it has been decoded before
		for _, auth := range p.Paths.AuthenticatedBy(service) {
			auth.Service = ""
		}
		records.Put(tx, policy.Kind, d.Name, d.Version, p)
	}
	return err
}

// PoliciesAuthenticatedBy returns the policies of the other services whose paths ask a service about their requests.
func PoliciesAuthenticatedBy(ctx context.Context, st store.Store, service string) (found []store.Document, _ error) {
	docs, _, err := st.List(ctx, store.Query{Kind: policy.Kind.Name})
	for _, d := range docs {
		if d.Name == service || !bytes.Contains(d.Body, []byte(`"forwardAuth"`)) { // few have any, and decoding is slow
			continue
		}
		if p, err := policy.Kind.Decode(d.Body); err == nil && len(p.Paths.AuthenticatedBy(service)) > 0 {
			found = append(found, d)
		}
	}
	return found, err
}
