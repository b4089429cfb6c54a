package main

// This file lists the features of the command and the web UI on queue tables.

var toolFeatures []feature
