// Package gateway implements the HTTP reverse proxy. The route table maps each request's host name to
// a queue, where it waits until package dispatch assigns it an instance to be forwarded to. Hosts
// connect to the gateway to announce instances and how many concurrent requests each accepts
// (credits). The route table determines which instances may serve, and views (endpoint lists) supply
// their health and weights.
package gateway
