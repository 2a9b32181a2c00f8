//go:build !crashpoints

package daemon

import "github.com/fairlead-platform/fairlead/internal/deploy/controller"

// withCrashPoints returns c unchanged. Test builds with the crashpoints tag inject faults here.
func withCrashPoints(c controller.Config) controller.Config { return c }
