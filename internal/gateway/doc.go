// Package gateway implements the HTTP reverse proxy. The route table maps each request's host name to
// a request group. The request waits in that group's queue until package dispatch assigns it an
// instance. Hosts connect to the gateway to announce instances and grant credits. Views supply the
// instances' health and weights.
package gateway
