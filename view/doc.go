// Package view defines the data that Fairlead publishes to the clients of a service. A [Service]
// is one version of a service's view: its endpoints, their weights and health, and the attributes
// that clients need to choose between them.
//
// Applications obtain views from package resolver. Views are shared and must not be modified.
package view
