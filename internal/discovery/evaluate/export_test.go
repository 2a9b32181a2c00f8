package evaluate

// TakeDirty returns the services whose views may have changed since the last call, sorted.
func (e *Evaluator) TakeDirty() []string {
	names := e.Dirty()
	clear(e.dirty)
	return names
}
