package options

// Listeners configures a gateway's optional listeners.
type Listeners struct {
	InternalListen string // listen address that also reaches cluster-local services
}
