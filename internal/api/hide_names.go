package api

import (
	"context"
	"errors"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
)

// hideUsers replaces a refusal that names a workload which the caller may not read. It returns other errors as they are.
func (p *permissions) hideUsers(ctx context.Context, err error) error {
	use, ok := errors.AsType[*state.InUseError](err)
	if !ok || !slices.ContainsFunc(use.Workloads, func(name string) bool { return !p.canRead(ctx, name) }) {
		return err
	}
	return errcode.New(errcode.CodeOf(err), "ask an administrator", "%s is in use by a workload outside your scope", use.Object).
		WithReason(errcode.ReasonOf(err))
}
