// Package ext lets a build of Traefik add fields to its configuration. Traefik does not publish it as a module. This build adds none.
package ext

// HTTP is embedded in the configuration of all HTTP routing.
type HTTP struct{}

// Router is embedded in the configuration of each HTTP router.
type Router struct{}
