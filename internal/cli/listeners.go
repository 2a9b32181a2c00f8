package cli

// listenerFlags configures a gateway's optional listeners. It converts to options.Listeners.
type listenerFlags struct {
	InternalListen string `name:"internal-listen" placeholder:"ADDR" help:"Listen address that also reaches cluster-local services. Clients are not authenticated, so use a private network."`
}
