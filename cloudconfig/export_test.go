package cloudconfig

var Unpack = unpack
