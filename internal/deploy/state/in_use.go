package state

// InUseError marks a refusal that names the workloads which use an object, so that the API can hide them from a user
// who may not read them.
type InUseError struct {
	Refusal   error
	Object    string // such as "volume data"
	Workloads []string
}

func (e *InUseError) Error() string { return e.Refusal.Error() }
func (e *InUseError) Unwrap() error { return e.Refusal }
