// Package requests summarizes HTTP requests by method, path pattern and result, in bounded memory. A proxy counts them
// in a [Recorder], and relays and the leader sum its reports in a [Table].
//
// A summary never has a request's path, query or body, nor any header but its ID. When one is full, further requests
// are counted with less detail, so totals stay exact. Summaries are only displayed: no verdict uses them.
package requests
