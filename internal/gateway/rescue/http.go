package rescue

import (
	"net/http"

	"github.com/fairlead-platform/fairlead/view"
)

// The header that tells an instance that no client has asked for an attempt, and its values.
const (
	AttemptHeader = "Fairlead-Attempt"

	RescueAttempt    = "rescue"
	RehearsalAttempt = "rehearsal"
	MirrorAttempt    = "mirror"
)

// IsSafe reports whether both sides may get a request that nobody has declared idempotent. That is stricter than the
// retry after a lost connection: a PUT or DELETE that the revision has answered may have had an effect that the
// baseline does not expect.
func IsSafe(method string, hasBody bool) bool {
	return !hasBody && (method == http.MethodGet || method == http.MethodHead || method == http.MethodOptions)
}

// ResultOf judges a response. A failure is a server error that the service's health contract counts as one.
func ResultOf(status int, header http.Header, failures *view.FailureCodes) Result {
	switch {
	case status == http.StatusNotFound, status == http.StatusMethodNotAllowed:
		return Missing
	case status == http.StatusServiceUnavailable && header["Retry-After"] != nil: // it is meant
		return Declined
	case status >= http.StatusInternalServerError && failures.HTTPFailure(status):
		return Failed
	case status >= http.StatusBadRequest:
		return Declined
	}
	return Succeeded
}
