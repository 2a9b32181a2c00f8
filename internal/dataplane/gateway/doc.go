// Package gateway implements the HTTP reverse proxy. It maps each request's host name to a request
// group through the route table, queues the request until package dispatch grants a permit, and
// forwards it to the selected instance.
//
// Hosts connect to the gateway to offer instances and credits. The route table determines which
// instances may serve, and views supply their health and weights.
package gateway
