password: {none: true}
