package service

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
)

var (
	// KindReservation is stored by [Reservation.Holder].
	KindReservation = kind.New[Reservation]("lost-addresses")
	// KindRouteTenant has, by the name of a route's set, the last user who changed it and could not deploy every service.
	KindRouteTenant = kind.New[string]("route-tenant")
)

// ReservationPeriod is how long an address stays reserved, unless a gateway still serves its holder.
const ReservationPeriod = 24 * time.Hour

// Reservation keeps other teams from taking addresses that a service or route does not have in the store.
type Reservation struct {
	// Holder is a service, or the name of a route's set.
	Holder string `json:"service"`
	// Addresses is keyed by a host name with its path, if any, or by a TCP port as ":PORT".
	Addresses map[string]ReservedAddress `json:"addresses"`
}

// ReservedAddress is one address of a [Reservation].
type ReservedAddress struct {
	// Backends has the services that the holder names, if that is a route.
	Backends []string  `json:"backends,omitempty"`
	Since    time.Time `json:"removed,omitzero"`
}

// Expired reports whether [ReservationPeriod] has ended.
func (a ReservedAddress) Expired(now time.Time) bool { return now.Sub(a.Since) > ReservationPeriod }
