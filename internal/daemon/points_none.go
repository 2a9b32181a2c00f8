//go:build !crashpoints

package daemon

import "github.com/fairlead-platform/fairlead/internal/deploy/controller"

// wired returns the ports as they are. A build with the tag crashpoints, which
// only tests make, wraps them.
func wired(c controller.Config) controller.Config { return c }
