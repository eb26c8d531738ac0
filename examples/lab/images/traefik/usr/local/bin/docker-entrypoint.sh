#!/bin/sh
# Gives arguments that begin with a flag to Traefik. Traefik does not call its makers.
case $1 in -*) set -- traefik "$@" --global.checknewversion=false ;; esac
exec "$@"
