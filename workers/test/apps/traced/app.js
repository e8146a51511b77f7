"use strict";

require("./shop")(require("socket.io")());
