package gateway

import (
	"net/http"

	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// admit enforces a rule's protection. If it refuses the request, it responds and returns false.
func (x *exchange) admit(*rules.Protection) bool {
	x.fail(http.StatusForbidden, "denied", "this gateway cannot enforce the route's protection")
	return false
}
