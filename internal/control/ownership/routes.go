package ownership

import (
	"context"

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
	return err
}
